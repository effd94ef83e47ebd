package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/api/types/events"
	"github.com/moby/moby/client"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/registrar"
)

// memoryEngine is a fake container engine with one container and no events. It is unreachable while
// its container is nil. It serves to test timeouts that would take too long with a real Podman.
type memoryEngine struct {
	atomic.Pointer[container.InspectResponse]
}

func (e *memoryEngine) RoundTrip(q *http.Request) (*http.Response, error) {
	in := e.Load()
	if in == nil || strings.HasSuffix(q.URL.Path, "/events") {
		return nil, errors.New("away")
	}
	body, err := json.Marshal(in)
	if strings.HasSuffix(q.URL.Path, "/containers/json") {
		body = []byte(`[{"Id": "abc"}]`)
	}
	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(bytes.NewReader(body)), Request: q}, err
}

func TestStopGraceAndEngineGraceExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		reg, err := registrar.Open(t.Context(), registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: "10.0.0.1"}}, registrar.Options{
			Store: registrar.NewStore(membertest.Open(t).Client(t)),
			Probe: func(context.Context, registry.Check) probe.Result {
				return probe.Result{Status: registry.StatusPassing}
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer reg.Abandon()
		host, engine := "unix://"+t.TempDir()+"/none", new(memoryEngine)
		s, err := New(Config{Host: host}, reg, slog.New(slog.DiscardHandler))
		if err == nil {
			s.engine, err = client.New(client.WithHost(host), client.WithAPIVersion("1.41"), client.WithHTTPClient(&http.Client{Transport: engine}))
		}
		if err != nil {
			t.Fatal(err)
		}
		go s.Run(t.Context())
		after := func(d time.Duration, want string, problems int) {
			t.Helper()
			<-time.After(d)
			var got []string
			for _, service := range reg.Services() {
				got = append(got, service.Instance.Svc+"="+service.Status().String())
			}
			if strings.Join(got, " ") != want || len(s.Problems()) != problems {
				t.Fatalf("got %v with problems %v, want %s", got, s.Problems(), want)
			}
		}
		after(time.Second, "", 1)
		engine.Store(inspected(t, "muster.bare.port=80 muster.web.port=80 muster.web.check.tcp=true"))
		after(5*time.Second, "bare=PASSING web=PASSING", 0)
		s.handleEvent(events.Message{Action: "kill", TimeNano: time.Now().UnixNano(), Actor: events.Actor{ID: "abc", Attributes: map[string]string{"signal": "15"}}})
		after(stopGrace-time.Second, "bare=DRAINING web=DRAINING", 0)
		after(DefaultResync, "bare=PASSING web=PASSING", 0)
		in := engine.Swap(nil)
		after(engineGrace-time.Second, "bare=PASSING web=PASSING", 1)
		after(10*time.Second, "web=PASSING", 1)
		engine.Store(in)
		after(5*time.Second, "bare=PASSING web=PASSING", 0)
	})
}
