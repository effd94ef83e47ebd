package docker

import (
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/moby/moby/api/types/container"
	"github.com/moby/moby/client"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/registrar"
)

// untidy describes a container with values that Docker's library cannot parse.
const untidy = `{"Id": "abc", "Name": "/db", "State": {"Running": true},
	"Config": {"Labels": {"muster.port": "80"}, "ExposedPorts": {"80/tcp": {}, "9000-9001/udp": {}, "junk": {}}},
	"HostConfig": {"Dns": ["none"], "PortBindings": {"9000-9001/udp": []}},
	"NetworkSettings": {"Networks": {"a": {"MacAddress": "?"}}, "Ports": {"9000-9001/udp": null,
		"80/tcp": [{"HostIp": "0.0.0.0", "HostPort": "8084"}, {"HostIp": "::", "HostPort": "8086"}]}}}`

func TestTheSourceFollowsTheEnginesAPIVersion(t *testing.T) {
	t.Parallel()
	var version atomic.Value // the only version that the engine accepts
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		switch path, accepted := strings.CutPrefix(q.URL.Path, fmt.Sprint("/v", version.Load())); {
		case path == "/_ping":
			w.Header().Set("Api-Version", strings.Replace(version.Load().(string), client.MaxAPIVersion, "1.999", 1))
		case !accepted:
			http.Error(w, "unsupported version", http.StatusBadRequest)
		case path == "/containers/json":
			io.WriteString(w, `[{"Id": "abc", "Ports": [{"IP": "?"}]}]`)
		default:
			io.WriteString(w, untidy)
		}
	}))
	defer engine.Close()
	reg, err := registrar.Open(t.Context(), registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: "fd00::1"}},
		registrar.Options{Store: registrar.NewStore(membertest.Open(t).Client(t))})
	if err != nil {
		t.Fatal(err)
	}
	defer reg.Abandon()
	s, err := New(Config{Host: "tcp://" + engine.Listener.Addr().String()}, reg, slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	s.refreshHostAddrs(t.Context())
	for _, v := range []string{"1.43", client.MaxAPIVersion, "1.41"} {
		version.Store(v)
		if !s.resync(t.Context()) {
			t.Fatalf("API %s: %q", v, s.Problems())
		}
		if got := reg.Services(); len(got) != 1 || got[0].Instance.Endpoints[0].Port != 8086 {
			t.Fatalf("API %s: got %+v, want the port that is published on IPv6", v, got)
		}
	}
}

func trimmed(body []byte) (in container.InspectResponse, err error) {
	if body, err = trim(body, false); err == nil {
		err = json.Unmarshal(body, &in)
	}
	return in, err
}

func TestExposedRangesCountAsTheirPorts(t *testing.T) {
	t.Parallel()
	for exposed, want := range map[string]string{
		"9000-9001/udp": "db-80 h1:db:80 [:{80 tcp}];db-9000 h1:db:9000:udp [:{9000 udp}] [udp];db-9001 h1:db:9001:udp [:{9001 udp}] [udp];",
		"1-65535/udp":   "the labels define 4097 services: at most 64 are allowed",
	} {
		in, err := trimmed([]byte(strings.ReplaceAll(untidy, "9000-9001/udp", exposed)))
		if err != nil {
			t.Fatal(err)
		}
		in.HostConfig.NetworkMode, in.Config.Labels = "host", map[string]string{"SERVICE_NAME": "db"}
		if got := render(new(Config).describe(&in, "h1")); got != want {
			t.Errorf("%s\n got %s\nwant %s", exposed, got, want)
		}
	}
}

func TestANamedPortIsFoundInALargeRange(t *testing.T) {
	t.Parallel()
	in, err := trimmed([]byte(`{"Name": "/pbx", "State": {"Status": "running", "Running": true}, "HostConfig": {"NetworkMode": "host"},
		"Config": {"ExposedPorts": {"10000-20000/tcp": {}}, "Labels": {"SERVICE_19000_NAME": "a"}, "Env": ["SERVICE_20000_NAME=b", "SERVICE_20001_NAME=c"]}}`))
	if err != nil {
		t.Fatal(err)
	}
	if got, want := render(new(Config).describe(&in, "h1")), "a h1:pbx:19000 [:{19000 tcp}];b h1:pbx:20000 [:{20000 tcp}];"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestComposesOneOffContainersAreNotRegistered(t *testing.T) {
	withHost(t, func(h *host) {
		h.change("up", func(b *box) { b.Config.Labels["com.docker.compose.oneoff"] = "False" })
		h.change("run", func(b *box) { b.Config.Labels["com.docker.compose.oneoff"] = "True" })
		h.run()
		h.after(time.Second, "up=PASSING")
	})
}

func FuzzDescription(f *testing.F) {
	f.Add([]byte(untidy))
	f.Fuzz(func(t *testing.T, body []byte) {
		in, err := trimmed(body)
		if err != nil {
			return
		}
		if c, _ := (&Config{All: true}).describe(&in, "h1", addrsOf("10.0.0.1")...); len(c.services) > 64 {
			t.Errorf("got %d services", len(c.services))
		}
	})
}
