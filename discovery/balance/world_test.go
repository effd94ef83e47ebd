package balance_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

const (
	ms = time.Millisecond
	// slowDial is the time to connect to the host a. The other hosts take 1 ms.
	slowDial = 30 * ms
	// keyOfA is a hash key that selects a, or else b.
	keyOfA = "customer-5"
	// lost stands for a failed call in a list of the hosts that answered.
	lost = "!"
)

var protocols = []string{"http", "grpc"}

// A world is a member, a balancer and the hosts a, b and c of the service web, on a simulated clock
// and network. Its fields may be set before the first call.
type world struct {
	*testing.T
	client   *sdk.Client
	balancer *balance.Balancer
	a, b, c  *host
	more     []*host // the test starts and stops these itself

	protocol string
	key      string
	timeout  time.Duration // 0 for none
	options  []grpc.DialOption

	web     *http.Client
	channel *grpc.ClientConn
	delayed int // how many of the calls made by calls took at least slowDial
}

// inWorld runs test in a new world, whose hosts are running but not registered.
func inWorld(t *testing.T, protocol, policy string, test func(*world)) {
	synctest.Test(t, func(t *testing.T) {
		w := &world{T: t, protocol: protocol, timeout: 5 * time.Second}
		var err error
		w.client, err = sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: membertest.Open(t).Dial})
		w.check(err)
		defer w.client.Close()
		w.balancer, err = balance.Open(t.Context(), balance.Config{Client: w.client, Policy: policy, NoProbes: true})
		w.check(err)
		defer w.balancer.Close()

		w.a = &host{world: w, name: "a", addr: "10.0.0.1:80", dialTime: slowDial}
		w.b = &host{world: w, name: "b", addr: "10.0.0.2:80", dialTime: ms}
		w.c = &host{world: w, name: "c", addr: "10.0.0.3:80", dialTime: ms}
		for _, h := range w.hosts() {
			h.start()
			defer h.crash()
		}
		w.web = &http.Client{Transport: w.balancer.Transport(&http.Transport{
			DialContext: func(ctx context.Context, _, addr string) (net.Conn, error) { return w.dial(ctx, addr) },
		})}
		defer w.disconnect()
		test(w)
	})
}

func (w *world) check(err error) {
	w.Helper()
	if err != nil {
		w.Fatal(err)
	}
}

func (w *world) hosts() []*host { return append([]*host{w.a, w.b, w.c}, w.more...) }

func (w *world) write(format string, args ...any) {
	w.Helper()
	golden.Write(w.T, w.client, fmt.Sprintf(format, args...))
}

// register registers the hosts, from a onwards, with the given priorities.
func (w *world) register(priorities ...int) {
	for i, priority := range priorities {
		w.hosts()[i].priority = priority
		w.hosts()[i].register()
	}
}

func (w *world) dial(ctx context.Context, addr string) (net.Conn, error) {
	for _, h := range w.hosts() {
		if h.addr == addr {
			return h.dial(ctx)
		}
	}
	return nil, fmt.Errorf("no host has the address %s", addr)
}

// connect returns the gRPC channel, and opens it if necessary.
func (w *world) connect() *grpc.ClientConn {
	if w.channel == nil {
		plain := grpc.WithTransportCredentials(insecure.NewCredentials())
		options := append(w.balancer.GRPC(), plain, grpc.WithContextDialer(w.dial))
		var err error
		w.channel, err = grpc.NewClient("muster:///web", append(options, w.options...)...)
		w.check(err)
	}
	return w.channel
}

// disconnect closes the caller's connections.
func (w *world) disconnect() {
	w.web.CloseIdleConnections()
	if w.channel != nil {
		w.channel.Close()
		w.channel = nil
	}
}

// call makes a call that is not safe to repeat, and returns the host that answered, or lost.
func (w *world) call(timeout time.Duration) string {
	ctx := balance.WithKey(w.Context(), w.key)
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}

	if w.protocol == "grpc" {
		var header metadata.MD
		if _, err := healthpb.NewHealthClient(w.connect()).Check(ctx, nil, grpc.Header(&header)); err != nil {
			return lost
		}
		return header.Get("name")[0]
	}
	q, _ := http.NewRequestWithContext(ctx, http.MethodPost, "http://web.svc.muster.internal", nil)
	r, err := w.web.Do(q)
	if err != nil {
		return lost
	}
	defer r.Body.Close()
	name, _ := io.ReadAll(r.Body)
	return string(name)
}

// calls makes n calls with a pause after each, and returns their results.
func (w *world) calls(n int, pause time.Duration) string {
	var results strings.Builder
	for range n {
		began := time.Now()
		results.WriteString(w.call(w.timeout))
		if time.Since(began) >= slowDial {
			w.delayed++
		}
		<-time.After(pause)
	}
	return results.String()
}

// expectOnly checks that got consists of the given results, and has each of them.
func (w *world) expectOnly(when, got, results string) {
	w.Helper()
	lacks := func(r rune) bool { return !strings.ContainsRune(got, r) }
	if strings.Trim(got, results) != "" || strings.ContainsFunc(results, lacks) {
		w.Errorf("%s: got %s, want a mix of %q", when, got, results)
	}
}

// A host runs one server of the world's protocol.
type host struct {
	world      *world
	name, addr string
	priority   int
	dialTime   time.Duration
	maxAge     time.Duration // gRPC's MaxConnectionAge, from the next start

	off, failing atomic.Bool // whether the host has no power, and whether its server answers with errors
	listener     atomic.Pointer[bufconn.Listener]
	health       *health.Server
	started      time.Time
	stop         func()
}

// start starts a new process, which is healthy.
func (h *host) start() {
	l := bufconn.Listen(1 << 14)
	h.listener.Store(l)
	h.off.Store(false)
	h.failing.Store(false)
	h.started = time.Now()

	if h.world.protocol == "http" {
		s := &http.Server{Handler: h}
		go s.Serve(l)
		h.stop = func() { s.Close() }
		return
	}
	age := grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: h.maxAge})
	s := grpc.NewServer(age, grpc.UnaryInterceptor(h.serveGRPC))
	h.health = health.NewServer()
	healthpb.RegisterHealthServer(s, h.health)
	go s.Serve(l)
	h.stop = s.Stop
}

func (h *host) ServeHTTP(w http.ResponseWriter, _ *http.Request) {
	if h.failing.Load() {
		w.WriteHeader(http.StatusServiceUnavailable)
		io.WriteString(w, lost)
		return
	}
	io.WriteString(w, h.name)
}

func (h *host) serveGRPC(ctx context.Context, _ any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
	if h.failing.Load() {
		return nil, status.Error(codes.Unavailable, "")
	}
	return new(healthpb.HealthCheckResponse), grpc.SetHeader(ctx, metadata.Pairs("name", h.name))
}

// crash ends the process, and leaves its record.
func (h *host) crash() {
	synctest.Wait()
	h.stop()
	synctest.Wait()
}

// register writes the record of the current process.
func (h *host) register() {
	const record = `inst web/%s %s {"priority": %d, "start_unix_ms": %d}`
	h.world.write(record, h.name, h.addr, h.priority, h.started.UnixMilli())
}

func (h *host) restart() {
	h.crash()
	<-time.After(ms)
	h.start()
	h.register()
}

func (h *host) dial(ctx context.Context) (net.Conn, error) {
	arrival := time.After(h.dialTime)
	if h.off.Load() {
		arrival = nil
	}
	select {
	case <-arrival:
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-h.world.Context().Done():
		return nil, net.ErrClosed
	}

	c, err := h.listener.Load().DialContext(ctx)
	if err != nil {
		return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	}
	return cable{c, h}, nil
}

// A cable is a caller's connection to a host. Without power, the host receives nothing.
type cable struct {
	net.Conn
	to *host
}

func (c cable) Write(p []byte) (int, error) {
	if c.to.off.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}
