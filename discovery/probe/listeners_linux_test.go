package probe

import (
	"context"
	"net"
	"net/http"
	"net/netip"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/process/sockets"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

func reusePort(fd int) error { return unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_REUSEPORT, 1) }

// reservePort returns a port that no other test can take, even while nothing listens on it.
func reservePort(t *testing.T) string {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = unix.Close(fd) })
	if err = reusePort(fd); err == nil {
		err = unix.Bind(fd, &unix.SockaddrInet4{})
	}
	if err != nil {
		t.Fatal(err)
	}
	addr, _ := unix.Getsockname(fd)
	return strconv.Itoa(addr.(*unix.SockaddrInet4).Port)
}

func listenOn(t *testing.T, network, addr string) net.Listener {
	cfg := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		return c.Control(func(fd uintptr) { _ = reusePort(int(fd)) })
	}}
	l, err := cfg.Listen(t.Context(), network, addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = l.Close() })
	return l
}

func TestListenersAreFoundAsConnectionsWouldFindThem(t *testing.T) {
	table, err := sockets.Open()
	if err != nil || !sockets.IsLocal(netip.IPv6Loopback()) {
		prereq.Missing(t, "no sock_diag or IPv6", "use a kernel that has both")
	}
	defer table.Close()
	for _, c := range []struct {
		network, bound, target string
		want                   bool
	}{
		{"tcp4", "127.0.0.1", "127.0.0.1", true},
		{"tcp4", "127.0.0.1", "127.0.0.2", false},
		{"tcp4", "0.0.0.0", "127.0.0.2", true},
		{"tcp", "[::]", "127.0.0.1", true},
		{"tcp", "[::]", "[::1]", true},
		{"tcp6", "[::]", "127.0.0.1", false},
		{"tcp6", "[::1]", "[::1]", true},
	} {
		port := ":" + reservePort(t)
		first, second := listenOn(t, c.network, c.bound+port), listenOn(t, c.network, c.bound+port)
		expect := func(listeners int, want bool) {
			if got, err := table.HasListener(netip.MustParseAddrPort(c.target + port)); got != want || err != nil {
				t.Errorf("%+v with %d listeners: got %v, %v", c, listeners, got, err)
			}
		}
		expect(2, c.want)
		_ = first.Close()
		expect(1, c.want)
		_ = second.Close()
		expect(0, false)
	}
}

// The interval is an hour, so only hints can cause the changes.
func TestCrashAndRestartAreNoticedBetweenProbes(t *testing.T) {
	serveHTTP := func(l net.Listener) { _ = http.Serve(l, http.HandlerFunc(func(http.ResponseWriter, *http.Request) {})) }
	serveGRPC := func(l net.Listener) {
		s := grpc.NewServer()
		defer s.Stop()
		grpc_health_v1.RegisterHealthServer(s, health.NewServer())
		_ = s.Serve(l)
	}
	type app struct {
		check    registry.Check
		serve    func(net.Listener)
		addr     string
		listener net.Listener
		runner   *Runner
		probes   atomic.Int32
	}
	apps := []*app{
		{check: registry.Check{Kind: registry.CheckHTTP, Target: "http://localhost:"}, serve: serveHTTP},
		{check: registry.Check{Kind: registry.CheckTCP, Target: "127.0.0.1:", Fall: 1}, serve: serveHTTP},
		{
			check: registry.Check{Kind: registry.CheckTCP, Target: "127.0.0.1:", Consul: true, Rise: 1, Fall: 1},
			serve: serveHTTP,
		},
		{check: registry.Check{Kind: registry.CheckGRPC, Target: "127.0.0.1:"}, serve: serveGRPC},
		{check: registry.Check{Kind: registry.CheckTCP, Target: "127.0.0.1:"}, serve: serveHTTP},
	}
	start := func(a *app) {
		a.listener = listenOn(t, "tcp4", a.addr)
		go a.serve(a.listener)
	}
	for _, a := range apps {
		port := reservePort(t)
		a.addr, a.check.Target, a.check.Interval = "127.0.0.1:"+port, a.check.Target+port, time.Hour
		start(a)
		a.runner = runCheck(t, Config{Random: func() float64 { return 0 }, Probe: func(
			ctx context.Context, c registry.Check,
		) Result {
			a.probes.Add(1)
			return new(Prober).Probe(ctx, c)
		}}, a.check)
		await(t, a.runner, registry.StatusPassing)
	}
	crashing, healthy := apps[:4], apps[4]
	for _, a := range crashing {
		_ = a.listener.Close()
	}
	for _, a := range crashing {
		await(t, a.runner, registry.StatusCritical)
		if s, _ := a.runner.State(webCheck); !s.Provisional {
			t.Errorf("%+v: got %+v, want a provisional failure", a.check, s)
		}
		start(a)
	}
	for _, a := range crashing {
		await(t, a.runner, registry.StatusPassing)
	}
	if n := healthy.probes.Load(); n != 1 {
		t.Errorf("the healthy application got %d probes, want 1", n)
	}
}

func TestReturningListenerIsAHint(t *testing.T) {
	var l listeners
	addr := netip.MustParseAddrPort("127.0.0.1:" + reservePort(t))
	w := &listenerWatch{hints: make(chan bool, 1)}
	l.follow(t.Context(), w, dialOutcome{addr: addr, refused: true})
	defer l.wg.Wait()
	defer l.forget(w)
	listenOn(t, "tcp4", addr.String())
	l.sendHints()
	if len(w.hints) != 1 || !<-w.hints {
		t.Error("got no hint")
	}
}
