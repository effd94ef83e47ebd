package registrar

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
)

type dialFunc = func(context.Context, string, string) (net.Conn, error)

func refuse(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

// answer returns a dialer whose connections respond with an HTTP status.
func answer(code int) dialFunc {
	return func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go func() {
			defer server.Close()
			_, _ = http.ReadRequest(bufio.NewReader(server))
			_, _ = fmt.Fprintf(server, "HTTP/1.0 %d X\r\n\r\n", code)
		}()
		return client, nil
	}
}

// startDialing starts a registrar whose checks use the real prober with the given dialer.
func startDialing(t *testing.T, dial dialFunc, services string) *fake {
	f := newFake()
	r, err := Open(t.Context(), config(t, bareConfig+"services: ["+services+"]"), Options{Store: f, Probe: (&probe.Prober{Dial: dial}).Probe})
	noError(t, err)
	t.Cleanup(r.Abandon)
	return f
}

func TestInstanceThatNeverPassesBecomesCritical(t *testing.T) {
	for name, c := range map[string]struct {
		dial     dialFunc
		settings string
		starting time.Duration
	}{
		"wrong path":    {answer(http.StatusNotFound), "interval: 1s", 9 * time.Second},
		"a fall of 1":   {answer(http.StatusNotFound), "interval: 1s, fall: 1", 9 * time.Second},
		"long interval": {refuse, "interval: 30s", 4 * time.Minute},
		"not ready":     {answer(http.StatusServiceUnavailable), "interval: 1s", 2 * time.Minute},
		"not listening": {refuse, "interval: 1s", 2 * time.Minute},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()
				f := startDialing(t, c.dial, "{name: web, ports: {http: 80}, checks: [{http: /ok, "+c.settings+"}]}")
				throughout(t, f, shown("web STARTING"), c.starting)
				eventually(t, f, shown("web CRITICAL"), 4*time.Second+c.starting/8)
				for _, rec := range f.snapshot() {
					if rec.Health.SinceUnixMS != began.UnixMilli() {
						t.Errorf("got %+v, want a failure since the start", rec.Health)
					}
				}
			})
		})
	}
}

func TestEarlyDetectionLeavesAnApplicationTimeToStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startDialing(t, refuse, "{name: web, ports: {http: 80}, deregister_after: 1s, checks: [{tcp: http}]}")
		// The third scheduled probe comes between one and two intervals after the first.
		throughout(t, f, shown("web STARTING"), 10*time.Second)
		eventually(t, f, shown(), 11*time.Second+DefaultTTL/2)
	})
}
