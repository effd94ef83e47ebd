package registrar

import (
	"bufio"
	"context"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// A typoSite is a registrar whose application answers /health with one status, and other paths with
// another.
type typoSite struct {
	*testing.T
	client        *sdk.Client
	registrar     *Registrar
	health, other atomic.Int32
	// grpc replaces the HTTP application if it is set.
	grpc      *bufconn.Listener
	leaseFile string
}

func testTypos(t *testing.T, name string, test func(*typoSite)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) {
			s := &typoSite{T: t, client: membertest.Open(t).Client(t)}
			s.health.Store(200)
			s.other.Store(404)
			test(s)
		})
	})
}

func (s *typoSite) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	if s.grpc != nil {
		return s.grpc.DialContext(ctx)
	}
	client, server := net.Pipe()
	go func() {
		defer server.Close()
		if r, err := http.ReadRequest(bufio.NewReader(server)); err == nil {
			code := map[bool]int32{true: s.health.Load(), false: s.other.Load()}[r.URL.Path == "/health"]
			_, _ = fmt.Fprintf(server, "HTTP/1.0 %d X\r\nContent-Length: 0\r\n\r\n", code)
		}
	}()
	return client, nil
}

// deploy starts or reloads the registrar with the given checks.
func (s *typoSite) deploy(checks string) {
	cfg := config(s.T, "node: {name: h1, addr: 10.0.0.1}\n"+
		"services: [{name: web, ports: {http: 80}, deregister_after: 5m, checks: ["+checks+"]}]")
	cfg.Lease.File = s.leaseFile
	var err error
	if s.registrar != nil {
		err = s.registrar.Reload(cfg)
	} else {
		prober := probe.Prober{Dial: s.dial}
		s.registrar, err = Open(s.Context(), cfg, Options{Store: NewStore(s.client), Probe: prober.Probe})
		s.Cleanup(func() { _ = s.registrar.Close(context.WithoutCancel(s.Context())) })
	}
	if err != nil {
		s.Fatal(err)
	}
}

func (s *typoSite) stored() *registry.Health {
	records, _, err := registry.New(registry.Config{Store: s.client}).List(s.Context(), "default", "web")
	if err != nil || len(records) != 1 {
		s.Fatalf("got %d instances and the error %v, want one", len(records), err)
	}
	return records[0].Health
}

// staysUsable requires the instance to be healthy, or to fail by mistake, for the whole time.
func (s *typoSite) staysUsable(d time.Duration) {
	s.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); pass(100 * time.Millisecond) {
		if h := s.stored(); h != nil && !h.Status.Serving() && !h.FailsByMistake() {
			s.Fatalf("the instance cannot get traffic: %s", h.Encode())
		}
	}
}

func (s *typoSite) wantFailure(byMistake bool) {
	s.Helper()
	if h := s.stored(); h.Status.Serving() || h.FailsByMistake() != byMistake {
		s.Fatalf("got %s, want a failure, by mistake: %t", h.Encode(), byMistake)
	}
}

// remember stores the leader's record.
func (s *typoSite) remember(path string) {
	in := registry.Instance{NS: "default", Svc: "web", Endpoints: []registry.Endpoint{{Name: "http", Port: 81}}}
	c := registry.Check{Kind: registry.CheckHTTP, Target: "http://10.9.9.9:81" + path}
	record := hostrecord.Encode(hostrecord.Passed{Checks: []string{c.Fingerprint(&in)}})
	if _, err := s.client.Put(s.Context(), registry.PassedKey("default", "web"), record); err != nil {
		s.Fatal(err)
	}
}

func TestOnlyAChangedCheckThatIsNotRecognizedIsMistyped(t *testing.T) {
	const good, typo = "{http: /health}", "{http: /helth}"
	for _, c := range []struct {
		name, before, after string
		health, other       int32
		want                bool
	}{
		{"404", good, typo, 200, 404, true},
		{"401", good, typo, 200, 401, true},
		{"403", good, typo, 200, 403, true},
		{"a first check", "", typo, 200, 404, true},
		{"an added check", good, good + ", {id: new, http: /helth}", 200, 404, true},
		{"a wrong token", good, "{http: /health, headers: {Authorization: x}}", 401, 404, true},
		{"405", good, typo, 200, 405, false},
		{"503", good, typo, 200, 503, false},
		{"a wrong body", good, "{http: /helth, expect: {status: [404], body: ok}}", 200, 404, false},
		{"a removed health file", good, good, 404, 404, false},
		{"a removed file and new timing", good, "{id: new, http: /health, interval: 2s}", 404, 404, false},
		{"a real failure beside a typo", good, good + ", {id: new, http: /helth}", 503, 404, false},
	} {
		testTypos(t, c.name, func(s *typoSite) {
			s.deploy(c.before)
			pass(5 * time.Second)
			s.deploy(c.after)
			s.health.Store(c.health)
			s.other.Store(c.other)
			if c.want {
				s.staysUsable(time.Minute)
			} else {
				pass(time.Minute)
			}
			s.wantFailure(c.want)
		})
	}
}

func TestOnlyAChangedCheckOfAnUnknownGRPCServiceIsMistyped(t *testing.T) {
	const good, typo = "{grpc: http/shop.Cart}", "{grpc: http/shop.Kart}"
	const unknown = grpc_health_v1.HealthCheckResponse_SERVICE_UNKNOWN
	for _, c := range []struct {
		name, after string
		service     string // gets the status after the deployment
		status      grpc_health_v1.HealthCheckResponse_ServingStatus
		want        bool
	}{
		{"the error NotFound", typo, "shop.Cart", grpc_health_v1.HealthCheckResponse_SERVING, true},
		{"the status SERVICE_UNKNOWN", typo, "shop.Kart", unknown, true},
		{"the status NOT_SERVING", typo, "shop.Kart", grpc_health_v1.HealthCheckResponse_NOT_SERVING, false},
		{"a withdrawn service", good, "shop.Cart", unknown, false},
	} {
		testTypos(t, c.name, func(s *typoSite) {
			server, states := grpc.NewServer(), health.NewServer()
			grpc_health_v1.RegisterHealthServer(server, states)
			states.SetServingStatus("shop.Cart", grpc_health_v1.HealthCheckResponse_SERVING)
			s.grpc = bufconn.Listen(1 << 16)
			go server.Serve(s.grpc)
			defer server.Stop()

			s.deploy(good)
			pass(5 * time.Second)
			states.SetServingStatus(c.service, c.status)
			s.deploy(c.after)
			if c.want {
				s.staysUsable(time.Minute)
			} else {
				pass(time.Minute)
			}
			s.wantFailure(c.want)
		})
	}
}

func TestARestartKeepsWhatTheInstanceLastPassedWith(t *testing.T) {
	for before, want := range map[string]bool{"": true, "{http: /health}": true, "{http: /helth}": false} {
		testTypos(t, "from "+before, func(s *typoSite) {
			s.leaseFile = filepath.Join(s.TempDir(), "lease")
			s.deploy(before)
			pass(5 * time.Second)
			s.registrar.Abandon()
			s.registrar = nil

			s.deploy("{http: /helth}")
			pass(time.Minute)
			s.wantFailure(want)
		})
	}
}

func TestAMistypedCheckLeavesNoGap(t *testing.T) {
	testTypos(t, "through corrections and deregister_after", func(s *typoSite) {
		s.deploy("{http: /health}")
		pass(5 * time.Second)
		for _, check := range []string{"{http: /helth}", "{id: other, http: /healt}"} {
			s.deploy(check)
			s.staysUsable(time.Minute)
		}

		before, _ := s.client.Get(s.Context(), "any")
		pass(10 * time.Minute)
		s.wantFailure(true)
		if after, _ := s.client.Get(s.Context(), "any"); after.Header.Revision != before.Header.Revision {
			s.Errorf("the revision went from %d to %d, want no writes", before.Header.Revision, after.Header.Revision)
		}
		if s.registrar.Services()[0].Lapsed {
			s.Error("the service has lapsed")
		}

		s.deploy("{http: /health}")
		s.staysUsable(10 * time.Second)
		if h := s.stored(); !h.Status.Serving() || len(h.Mistyped) > 0 {
			s.Errorf("got %s after the correction", h.Encode())
		}
	})
}

func TestANewRegistrarJudgesItsCheckByTheClustersRecord(t *testing.T) {
	for passed, want := range map[string]bool{"": false, "/ready": false, "/health": true} {
		testTypos(t, "passed with "+passed, func(s *typoSite) {
			if passed != "" {
				s.remember(passed)
			}
			s.deploy("{http: /ready}")
			pass(3 * time.Second)
			s.wantFailure(want)
			if h := s.stored(); want && !slices.Equal(h.Mistyped, []string{"http"}) {
				s.Errorf("got %s, want it to name the check", h.Encode())
			}

			s.remember("/ready") // another instance has passed
			pass(passedPoll + 2*time.Second)
			s.wantFailure(false)
		})
	}
}
