package discovery_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

// A served is a running call of Serve.
type served struct {
	cancel context.CancelFunc
	done   chan struct{}
	err    error // set before done is closed
}

// serve calls Serve until the test ends.
func serve(
	t *testing.T, c *sdk.Client, in discovery.Instance, l net.Listener, srv discovery.Server,
	opts ...discovery.ServeOption,
) *served {
	ctx, cancel := context.WithCancel(t.Context())
	s := &served{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(s.done)
		s.err = discovery.Serve(ctx, c, in, l, srv, opts...)
	}()
	t.Cleanup(func() { <-s.done })
	return s
}

// stop cancels the call, and returns how long it takes to succeed.
func (s *served) stop(t *testing.T) time.Duration {
	began := time.Now()
	s.cancel()
	<-s.done
	if s.err != nil {
		t.Errorf("Serve returned %v after its context had ended", s.err)
	}
	return time.Since(began)
}

// expectState waits for d, and checks the state of the instance web(80) and its reason.
func expectState(t *testing.T, c *sdk.Client, d time.Duration, want string) {
	t.Helper()
	time.Sleep(d)
	ref := registry.Ref{NS: "default", Svc: "web", ID: "a"}
	rec, there, err := registry.New(registry.Config{Store: c}).Get(t.Context(), ref)
	got := "absent"
	if there {
		got = rec.Instance.State.String()
		if h := rec.Health; h != nil && h.Status == registry.StatusCritical {
			got += ", failing: " + h.Reason
		}
	}
	if err != nil || got != want {
		t.Errorf("the instance is %q, %v; want %q", got, err, want)
	}
}

// unnamed returns an instance whose endpoint suits any protocol.
func unnamed() discovery.Instance {
	in := web(80)
	in.Endpoints[0].Name = ""
	return in
}

func getFrom(l *bufconn.Listener) (*http.Response, error) {
	transport := &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
		return l.DialContext(ctx)
	}}
	return (&http.Client{Transport: transport}).Get("http://web/")
}

func TestServeDrainsForTheDNSTTL(t *testing.T) {
	short := []discovery.ServeOption{discovery.WithDrainDelay(3 * time.Second)}
	for name, tc := range map[string]struct {
		policy, hint uint32
		opts         []discovery.ServeOption
		want         time.Duration
		wantHint     uint32
	}{
		"default": {want: 6 * time.Second},
		"policy":  {policy: 30, hint: 1, want: 31 * time.Second, wantHint: 1},
		"hint":    {hint: 2, want: 3 * time.Second, wantHint: 2},
		"option":  {opts: short, want: 3 * time.Second, wantHint: 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, in := membertest.Open(t).Client(t), web(80)
				in.DNSTTLHint = tc.hint
				s := serve(t, c, in, bufconn.Listen(1<<10), &http.Server{}, tc.opts...)
				expectState(t, c, time.Second, "UP")
				rec := awaitRecord(t, c, "registered", func(_ registry.Record, there bool) bool { return there })
				if got := rec.Instance.DNSTTLHint; got != tc.wantHint {
					t.Errorf("the TTL hint is %d; want %d", got, tc.wantHint)
				}
				policy := registry.Service{NS: "default", Name: "web", DNSTTL: tc.policy}
				if err := registry.New(registry.Config{Store: c}).PutService(t.Context(), policy); err != nil {
					t.Fatal(err)
				}

				s.cancel()
				expectState(t, c, tc.want-100*time.Millisecond, "DRAINING")
				if took := s.stop(t); took > time.Second {
					t.Errorf("Serve returned %v after the delay", took)
				}
				expectState(t, c, 0, "absent")
			})
		})
	}
}

func TestServeStartsAndStopsDuringAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, l := membertest.Open(t), bufconn.Listen(1<<10)
		var down atomic.Bool
		hang := func(ctx context.Context, send func() error) error {
			if down.Load() {
				<-ctx.Done()
				return rpctypes.ErrGRPCTimeout
			}
			return send()
		}
		faults := map[string]fault{"LeaseGrant": hang, "LeaseRevoke": hang, "Range": hang, "Txn": hang}
		down.Store(true)
		s := serve(t, openFaulty(t, m, time.Hour, faults), web(80), l, &http.Server{})
		must.Have(getFrom(l))(t).Body.Close()
		expectState(t, m.Client(t), time.Minute, "absent")
		down.Store(false)
		expectState(t, m.Client(t), 20*time.Second, "UP")

		down.Store(true)
		s.cancel()
		time.Sleep(8 * time.Second)
		r := must.Have(getFrom(l))(t)
		r.Body.Close()
		if !r.Close {
			t.Error("a response after the drain keeps its connection open")
		}
		if took := s.stop(t); took > 6*time.Second {
			t.Errorf("Serve took another %v", took)
		}
		time.Sleep(time.Minute) // let the revocation in the background end
	})
}

func TestServeReportsItsCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		var result atomic.Pointer[func() error]
		set := func(f func() error) { result.Store(&f) }
		fail, pass := func() error { return errors.New("no database") }, func() error { return nil }
		set(fail)
		check := discovery.WithCheck(func(context.Context) error { return (*result.Load())() })
		s := serve(t, c, web(80), bufconn.Listen(1<<10), &http.Server{}, check)
		expectState(t, c, 5500*time.Millisecond, "STARTING, failing: no database")
		set(pass)
		expectState(t, c, time.Second, "UP")
		set(fail)
		expectState(t, c, 2*time.Second, "UP")
		expectState(t, c, time.Second, "UP, failing: no database")
		set(pass)
		expectState(t, c, time.Second, "UP, failing: no database")
		expectState(t, c, time.Second, "UP")

		release := make(chan error)
		defer close(release)
		set(func() error { return <-release })
		expectState(t, c, 19*time.Second, "UP, failing: the check did not return within 5s")
		if took := s.stop(t); took > 7*time.Second {
			t.Errorf("with a hung check, Serve took %v to stop", took)
		}
	})
}

func TestServeReplacesAPredecessorOnceItsCheckPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		announce(t, c, web(81))
		time.Sleep(time.Second)
		ready := time.Now().Add(3 * time.Second)
		serve(t, c, web(80), bufconn.Listen(1<<10), &http.Server{}, discovery.WithCheck(func(context.Context) error {
			if time.Now().Before(ready) {
				return errors.New("warming up")
			}
			return nil
		}))
		expectState(t, c, 2*time.Second, "UP")
		awaitRecord(t, c, "taken over", func(rec registry.Record, there bool) bool {
			return there && rec.Instance.Endpoints[0].Port == 80 && rec.Instance.State == registry.StateUp
		})
	})
}

func TestServeReportsAFailingCheckOnceItsPredecessorIsGone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		predecessor := must.Have(discovery.Announce(t.Context(), c, web(80)))(t)
		time.Sleep(time.Second)
		check := discovery.WithCheck(func(context.Context) error { return errors.New("no database") })
		serve(t, c, web(80), bufconn.Listen(1<<10), &http.Server{}, check)
		expectState(t, c, 12*time.Second, "UP")
		if err := predecessor.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		expectState(t, c, 6*time.Second, "STARTING, failing: no database")
	})
}

func TestServeGivesLongRequestsTwentySeconds(t *testing.T) {
	// Each function returns a server, and a request to it that lasts for d and then succeeds.
	type start func(l *bufconn.Listener, d time.Duration) (discovery.Server, func() error)
	overHTTP := func(handle func(http.ResponseWriter, *http.Request, time.Duration)) start {
		return func(l *bufconn.Listener, d time.Duration) (discovery.Server, func() error) {
			handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, d) })
			return &http.Server{Handler: handler}, func() error {
				r, err := getFrom(l)
				if err == nil {
					r.Body.Close()
				}
				return err
			}
		}
	}
	for name, start := range map[string]start{
		"HTTP": overHTTP(func(_ http.ResponseWriter, r *http.Request, d time.Duration) {
			select {
			case <-time.After(d):
			case <-r.Context().Done():
			}
		}),
		"hijacked": overHTTP(func(w http.ResponseWriter, _ *http.Request, d time.Duration) {
			conn, _, _ := http.NewResponseController(w).Hijack()
			defer conn.Close()
			conn.SetReadDeadline(time.Now().Add(d))
			conn.Read(make([]byte, 1))
			io.WriteString(conn, "HTTP/1.1 204 No Content\r\n\r\n")
		}),
		"gRPC": func(l *bufconn.Listener, d time.Duration) (discovery.Server, func() error) {
			srv := grpc.NewServer()
			grpc_health_v1.RegisterHealthServer(srv, health.NewServer())
			return srv, func() error { return watchHealth(l, d) }
		},
	} {
		for _, lasts := range []time.Duration{15 * time.Second, time.Hour} {
			want := min(lasts-time.Second, 26*time.Second)
			t.Run(name+"/"+lasts.String(), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c, l := membertest.Open(t).Client(t), bufconn.Listen(1<<16)
					srv, request := start(l, lasts)
					s := serve(t, c, unnamed(), l, srv)
					outcome := make(chan error)
					go func() { outcome <- request() }()
					time.Sleep(time.Second)
					if took := s.stop(t); took < want || took > want+time.Second {
						t.Errorf("Serve took %v to stop; want %v", took, want)
					}
					if err := <-outcome; (err != nil) != (lasts == time.Hour) {
						t.Errorf("the request ended with %v", err)
					}
					expectState(t, c, 0, "absent")
				})
			})
		}
	}
}

// watchHealth holds a gRPC stream open for the time d.
func watchHealth(l *bufconn.Listener, d time.Duration) error {
	conn, err := grpc.NewClient("passthrough:///web", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		return err
	}
	defer conn.Close()
	ctx, cancel := context.WithCancel(context.Background())
	defer time.AfterFunc(d, cancel).Stop()
	stream, err := grpc_health_v1.NewHealthClient(conn).Watch(ctx, &grpc_health_v1.HealthCheckRequest{})
	for err == nil {
		_, err = stream.Recv()
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

func TestServeReturnsFailuresAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, l := membertest.Open(t), bufconn.Listen(1<<10)
		c := m.Client(t)
		s := serve(t, c, web(80), l, &http.Server{})
		expectState(t, c, time.Second, "UP")
		l.Close()
		expectState(t, c, 100*time.Millisecond, "absent")
		<-s.done
		if s.err == nil {
			t.Error("Serve succeeded although its listener had failed")
		}

		m.EnableAuth(t, "app")
		l = bufconn.Listen(1 << 10)
		err := discovery.Serve(t.Context(), m.Login(t, "app"), unnamed(), l, grpc.NewServer())
		if _, dialErr := l.Dial(); !errors.Is(err, sdk.ErrPermissionDenied) || dialErr == nil {
			t.Errorf("got %v, and %v from the listener; want ErrPermissionDenied and a closed listener", err, dialErr)
		}
	})
}

func TestDiscoveryLinksOnlyTheModulesOfTheSDK(t *testing.T) {
	modules := func(pkg string) []string {
		list := exec.CommandContext(t.Context(), "go", "list", "-deps", "-f", "{{with .Module}}{{.Path}}{{end}}", pkg)
		return slices.Compact(slices.Sorted(strings.FieldsSeq(string(must.Have(list.Output())(t)))))
	}
	if got, want := modules("."), modules("../sdk"); !slices.Equal(got, want) {
		t.Errorf("discovery links %v; want %v", got, want)
	}
}
