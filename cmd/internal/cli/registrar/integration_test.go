package registrar

import (
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// server is a cluster of one member.
type server struct {
	cluster *cluster.Cluster
	client  string // host:port
}

// waitTimeout is long enough for a heavily loaded machine. The top-level registrar package tests
// the actual timing with a fake clock.
const waitTimeout = time.Minute

func startServer(t *testing.T) *server {
	t.Helper()
	c := cluster.Start(t, 1)
	return &server{cluster: c, client: c.Members[0].Client}
}

func (s *server) start(t *testing.T) {
	t.Helper()
	s.cluster.Members[0].Restart(t)
	s.cluster.AwaitServing(t)
}

func (s *server) kill() { s.cluster.Members[0].Kill() }

// wipe kills the server and deletes its data.
func (s *server) wipe(t *testing.T) {
	t.Helper()
	s.kill()
	if err := os.RemoveAll(s.cluster.Members[0].Dir); err != nil {
		t.Fatal(err)
	}
}

func (s *server) open(t *testing.T) *sdk.Client {
	t.Helper()
	// Accept any cluster, as `muster dns` does, because a wiped store has a new cluster ID.
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{s.client}, AnyCluster: true})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// A watcher observes the registry through a catalog.
type watcher struct {
	*catalog.Catalog
	client *sdk.Client
}

func watch(t *testing.T, s *server) watcher {
	t.Helper()
	client := s.open(t)
	c, err := catalog.Open(t.Context(), catalog.Config{Client: client, PingInterval: 500 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	if _, err := c.WaitSynced(t.Context()); err != nil {
		t.Fatal(err)
	}
	return watcher{c, client}
}

// await waits until the service default/web has the wanted state, and returns the time taken.
func (w watcher) await(t *testing.T, want string, within time.Duration) time.Duration {
	t.Helper()
	began, timeout := time.Now(), time.After(within)
	for {
		var got []string
		if v := w.Snapshot().Service("default", "web"); v != nil {
			for _, i := range v.Instances {
				got = append(got, i.Instance.ID+"="+i.Status.String())
			}
		}
		if strings.Join(got, " ") == want {
			return time.Since(began)
		}
		select {
		case <-w.Updates():
		case <-timeout:
			t.Fatalf("the catalog shows %v, want %q", got, want)
		}
	}
}

// passes reports whether the service's instance on h1 is healthy.
func (w watcher) passes(service string) bool {
	i := w.Snapshot().Instance("default", service, "h1-"+service)
	return i != nil && i.Status == registry.StatusPassing
}

// nominal is the flag for a command that does not listen on its port.
const nominal = "--check=exec:true"

func webArgs(s *server, extra ...string) []string {
	return append([]string{"run", "--name", "web", "--port", "http=8080", "--node", "h1", "--ttl", "3s", "--endpoints", s.client}, extra...)
}

func TestFromRegistrationToTheCatalogAndBack(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	p := launch(t, "registrar", webArgs(s, "--tag", "v2", "--drain-delay=200ms", nominal, "--", "sleep", "1000")...)
	w.await(t, "h1-web=PASSING", waitTimeout)
	in := w.Snapshot().Instance("default", "web", "h1-web").Instance
	if in.Endpoints[0].Addr != "127.0.0.1" || in.Tags[0] != "v2" || in.Owner != "h1" {
		t.Fatalf("registered %+v", in)
	}
	p.signal(t, syscall.SIGTERM)
	w.await(t, "h1-web=DRAINING", waitTimeout)
	w.await(t, "", waitTimeout)
	if got := p.end(t); got != 143 {
		t.Fatalf("exit code %d", got)
	}
	leases, err := w.client.Leases(t.Context())
	if err != nil || len(leases) != 0 {
		t.Fatalf("leases left: %v, %v", leases, err)
	}
}

func TestACommandWithAShortDrainGetsATTLHint(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	for flags, want := range map[string]uint32{
		"-- sleep 1000":                     1,
		"--drain-delay=0s -- sleep 1000":    1,
		"--drain-delay=3500ms -- sleep 100": 2,
		"--drain-delay=5999ms -- sleep 100": 4,
		"--drain-delay=6s -- sleep 1000":    0,
		"--drain-delay=2s":                  0,
	} {
		p := launch(t, "registrar", webArgs(s, strings.Fields(nominal+" "+flags)...)...)
		w.await(t, "h1-web=PASSING", waitTimeout)
		if got := w.Snapshot().Instance("default", "web", "h1-web").Instance.DNSTTLHint; got != want {
			t.Errorf("%s: the hint is %d, want %d", flags, got, want)
		}

		p.signal(t, syscall.SIGTERM)
		w.await(t, "h1-web=DRAINING", waitTimeout)
		p.signal(t, syscall.SIGTERM)
		p.end(t)
		w.await(t, "", waitTimeout)
	}
}

func TestACommandThatEndsIsDeregisteredAtOnce(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	p := launch(t, "registrar", webArgs(s, nominal, "--drain-delay", "1m", "--", "sh", "-c",
		"trap 'exit 5' USR1; echo up; while :; do sleep 0.05; done")...)
	p.await(t, "up")
	w.await(t, "h1-web=PASSING", waitTimeout)
	p.signal(t, syscall.SIGUSR1)
	w.await(t, "", waitTimeout)
	if got := p.end(t); got != 5 {
		t.Fatalf("exit code %d", got)
	}
}

func TestOnlyACrashedCommandLeavesItsServiceVanished(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	// The crash comes last, so that the leader has judged the other exits when it records the crash.
	for _, c := range []struct{ service, end string }{{"clean", "exit 0"}, {"stopped", "kill -TERM $$"}, {"crashed", "exit 1"}} {
		script := "trap '" + c.end + "' USR1; echo up; while :; do sleep 0.05; done"
		p := launch(t, "registrar", webArgs(s, nominal, "--name", c.service, "--", "sh", "-c", script)...)
		p.await(t, "up")
		for timeout := time.After(waitTimeout); !w.passes(c.service); {
			select {
			case <-w.Updates():
			case <-timeout:
				t.Fatalf("%s is not registered", c.service)
			}
		}
		p.signal(t, syscall.SIGUSR1)
		p.end(t)
	}
	for timeout := time.After(waitTimeout); ; {
		records, err := w.client.Get(t.Context(), hostrecord.VanishedPrefix, sdk.WithPrefix())
		if first, ok := records.First(); ok {
			record, _ := hostrecord.Decode[hostrecord.Vanished](first.Value)
			if len(records.KVs) != 1 || record.Instance != "h1-crashed" || record.Cause != hostrecord.CauseCrashed {
				t.Errorf("got %d records, and the first is %+v", len(records.KVs), record)
			}
			return
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-timeout:
			t.Fatalf("no service has vanished: %v", err)
		}
	}
}

func TestAFileIsReloadedOnHangupAndABadOneChangesNothing(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	file := filepath.Join(t.TempDir(), "registrar.yaml")
	write := func(id string) {
		t.Helper()
		content := "node: {name: h1, addr: 127.0.0.1}\ndrain: {delay: 0s}\nservices:\n  - {name: web, id: \"" + id + "\", ports: {http: 8080}}\n"
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	// a configuration without services
	const none = "node: {name: h1, addr: 127.0.0.1}\ndrain: {delay: 0s}\n"
	if err := os.WriteFile(file, []byte(none), 0o600); err != nil {
		t.Fatal(err)
	}
	p := launch(t, "registrar", "--config", file, "--endpoints", s.client)
	p.await(t, "no services to register")
	write("first")
	p.signal(t, syscall.SIGHUP)
	w.await(t, "first=PASSING", waitTimeout)
	if err := os.WriteFile(file, []byte(none), 0o600); err != nil {
		t.Fatal(err)
	}
	p.signal(t, syscall.SIGHUP)
	p.await(t, "set 'services: []'")
	write("no-label-")
	p.signal(t, syscall.SIGHUP)
	p.await(t, "keeping the previous configuration")
	write("second")
	p.signal(t, syscall.SIGHUP)
	w.await(t, "second=PASSING", waitTimeout)
	if leases, err := w.client.Leases(t.Context()); err != nil || len(leases) != 1 {
		t.Fatalf("leases %v, %v", leases, err)
	}
	p.signal(t, syscall.SIGTERM)
	w.await(t, "", waitTimeout)
	if got := p.end(t); got != 0 {
		t.Fatalf("exit code %d", got)
	}
}

func TestAKilledRegistrarLeavesWithItsLease(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	p := launch(t, "registrar", webArgs(s)...)
	w.await(t, "h1-web=PASSING", waitTimeout)
	p.signal(t, syscall.SIGKILL)
	if took := w.await(t, "", waitTimeout); took < time.Second {
		t.Fatalf("gone after %v", took)
	}
}

func TestChecksUpdateHealthOnARealServer(t *testing.T) {
	slot.Parallel(t)
	var code atomic.Int32
	code.Store(503)
	app := httptest.NewServer(http.HandlerFunc(func(rw http.ResponseWriter, _ *http.Request) { rw.WriteHeader(int(code.Load())) }))
	defer app.Close()
	s := startServer(t)
	w := watch(t, s)
	p := launch(t, "registrar", webArgs(s, "--check", "http:"+strings.TrimPrefix(app.URL, "http:")+"/healthz", "--check-interval", "100ms", "--log-level", "debug")...)
	w.await(t, "h1-web=STARTING", waitTimeout)
	p.await(t, "waiting for the health check to pass for the first time: 503 from "+app.URL)
	code.Store(200)
	w.await(t, "h1-web=PASSING", waitTimeout)
	code.Store(500)
	t.Logf("time from a failed check to the catalog: %v", w.await(t, "h1-web=CRITICAL", waitTimeout))
	code.Store(429)
	w.await(t, "h1-web=WARNING", waitTimeout)
}

func TestRegistrationSurvivesServerRestartAndWipe(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	launch(t, "registrar", webArgs(s)...)
	const up = "h1-web=PASSING"
	w.await(t, up, waitTimeout)
	ref := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
	for name, fault := range map[string]func() error{
		"key deleted": func() error {
			_, err := w.client.Delete(t.Context(), ref.InstanceKey())
			return err
		},
		"lease revoked": func() error {
			leases, err := w.client.Leases(t.Context())
			if err == nil && len(leases) != 1 {
				err = fmt.Errorf("leases %v", leases)
			}
			return errors.Join(err, w.client.Revoke(t.Context(), leases[0]))
		},
		"all keys deleted": func() error {
			_, err := w.client.Delete(t.Context(), registry.Prefix, sdk.WithPrefix())
			return err
		},
	} {
		for range 3 {
			if err := fault(); err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			w.await(t, "", waitTimeout)
			t.Logf("%s: back after %v", name, w.await(t, up, waitTimeout))
		}
	}
	s.kill()
	s.start(t)
	w.await(t, up, waitTimeout)
	s.wipe(t)
	s.start(t)
	// The catalog detects that the revision went backwards, and the registrar detects that its
	// lease is gone.
	fresh := watch(t, s)
	t.Logf("store emptied: back after %v", fresh.await(t, up, waitTimeout))
	timeout := time.After(waitTimeout)
	for w.Snapshot().Rev() > fresh.Snapshot().Rev() {
		select {
		case <-w.Updates():
		case <-timeout:
			t.Fatalf("the catalog is at revision %d, but the store is at %d", w.Snapshot().Rev(), fresh.Snapshot().Rev())
		}
	}
	w.await(t, up, waitTimeout)
}

func TestTheCatalogSurvivesCompactionWhileCutOff(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	client := s.open(t)
	reg := registry.New(registry.Config{Store: client})
	put := func(i int) {
		t.Helper()
		if err := reg.Register(t.Context(), 0, registry.Registration{Instance: registry.Instance{
			ID: fmt.Sprintf("i%d", i), Svc: "web", Owner: "test",
			Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.1", Port: 80}},
		}}); err != nil {
			t.Fatal(err)
		}
	}
	put(0)
	proxy := newProxy(t, s.client)
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{proxy.addr}})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = c.Close() }()
	cat, err := catalog.Open(t.Context(), catalog.Config{Client: c, PingInterval: 200 * time.Millisecond})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = cat.Close() }()
	w := watcher{cat, client}
	if _, err := cat.WaitSynced(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.await(t, "i0=PASSING", waitTimeout)
	proxy.cut()
	cluster.Eventually(t, waitTimeout, 10*time.Millisecond, "the catalog notices the lost connection", func() bool { return cat.Staleness() != 0 })
	put(1)
	if err := reg.Deregister(t.Context(), 0, registry.Ref{NS: "default", Svc: "web", ID: "i0"}); err != nil {
		t.Fatal(err)
	}
	put(2)
	r, err := client.Get(t.Context(), "x")
	if err != nil {
		t.Fatal(err)
	}
	if err := client.Compact(t.Context(), r.Header.Revision); err != nil {
		t.Fatal(err)
	}
	if v := cat.Snapshot().Instance("default", "web", "i0"); v == nil {
		t.Fatal("the last snapshot wasn't kept")
	}
	proxy.join()
	w.await(t, "i1=PASSING i2=PASSING", waitTimeout)
	if st := cat.Stats(); st.Resyncs < 2 {
		t.Fatalf("no full listing: %+v", st)
	}
	put(3)
	w.await(t, "i1=PASSING i2=PASSING i3=PASSING", waitTimeout)
}

func TestThousandsOfRegistrationsPerSecond(t *testing.T) {
	slot.Parallel(t)
	s := startServer(t)
	w := watch(t, s)
	reg := registry.New(registry.Config{Store: w.client})
	lease, err := w.client.Grant(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	const n = 5000
	regs := make([]registry.Registration, 0, n)
	for i := range n {
		regs = append(regs, registry.Registration{
			Instance: registry.Instance{
				ID: fmt.Sprintf("i%05d", i), Svc: fmt.Sprintf("s%d", i/50), Node: fmt.Sprintf("h%d", i%100), Owner: "test", Epoch: 1,
				Endpoints: []registry.Endpoint{{Name: "http", Addr: "10.0.0.1", Port: 80}},
			},
			Health: &registry.Health{Status: registry.StatusPassing},
		})
	}
	began := time.Now()
	if err := reg.Register(t.Context(), lease.ID, regs...); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	for {
		if _, have := w.Snapshot().Len(); have == n {
			break
		}
		<-w.Updates()
	}
	t.Logf("%d registrations in %v (%.0f/s); all in the catalog %v after the last was acknowledged", n, took, n/took.Seconds(), time.Since(began)-took)
	if err := w.client.Revoke(t.Context(), lease.ID); err != nil {
		t.Fatal(err)
	}
	for {
		if _, have := w.Snapshot().Len(); have == 0 {
			break
		}
		<-w.Updates()
	}
}

// A proxy forwards connections until it is cut.
type proxy struct {
	addr, to string
	l        net.Listener
	open     atomic.Bool
	conns    chan net.Conn
}

func newProxy(t *testing.T, to string) *proxy {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &proxy{addr: l.Addr().String(), to: to, l: l, conns: make(chan net.Conn, 1000)}
	p.open.Store(true)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			if !p.open.Load() {
				_ = c.Close()
				continue
			}
			up, err := net.Dial("tcp", to)
			if err != nil {
				_ = c.Close()
				continue
			}
			p.conns <- c
			p.conns <- up
			pass := func(a, b net.Conn) {
				buf := make([]byte, 32<<10)
				for {
					n, err := a.Read(buf)
					if n > 0 {
						_, _ = b.Write(buf[:n])
					}
					if err != nil {
						_ = b.Close()
						return
					}
				}
			}
			go pass(c, up)
			go pass(up, c)
		}
	}()
	t.Cleanup(func() {
		_ = l.Close()
		p.cut()
	})
	return p
}

func (p *proxy) cut() {
	p.open.Store(false)
	for {
		select {
		case c := <-p.conns:
			_ = c.Close()
		default:
			return
		}
	}
}

func (p *proxy) join() { p.open.Store(true) }

func TestACrashedApplicationLeavesLongBeforeItsNextProbe(t *testing.T) {
	slot.Parallel(t)
	app := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	defer app.Close()
	s := startServer(t)
	w := watch(t, s)
	launch(t, "registrar", webArgs(s, "--check", app.URL, "--check-interval", "1h")...)
	w.await(t, "h1-web=PASSING", waitTimeout)
	app.Close()
	t.Logf("time from the crash to the catalog: %v", w.await(t, "h1-web=CRITICAL", waitTimeout))
}
