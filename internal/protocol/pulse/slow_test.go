package pulse_test

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// A slowNetwork delays what a member sends to a client with three endpoints, and loses nothing.
type slowNetwork struct {
	delay       atomic.Int64
	thaws       sync.Map     // for each endpoint, the time before which nothing arrives
	last        atomic.Value // the endpoint that was dialed last
	dials, open atomic.Int64
}

var slowEndpoints = []string{"a:1", "b:1", "c:1"}

func (n *slowNetwork) freeze(d time.Duration, endpoints ...string) {
	for _, endpoint := range endpoints {
		n.thaws.Store(endpoint, time.Now().Add(d))
	}
}

type packet struct {
	data []byte
	due  time.Time
}

type slowConn struct {
	net.Conn
	ctx     context.Context
	close   func()
	packets chan packet
	rest    []byte
}

func (n *slowNetwork) wrap(conn net.Conn, endpoint string) net.Conn {
	n.dials.Add(1)
	n.open.Add(1)
	n.last.Store(endpoint)
	ctx, cancel := context.WithCancel(context.Background())
	c := &slowConn{Conn: conn, ctx: ctx, close: cancel, packets: make(chan packet, 1000)}
	go func() {
		defer n.open.Add(-1)
		defer close(c.packets)
		for {
			data := make([]byte, 4096)
			size, err := conn.Read(data)
			if err != nil {
				return
			}
			due := time.Now().Add(time.Duration(n.delay.Load()))
			if thaw, ok := n.thaws.Load(endpoint); ok && thaw.(time.Time).After(due) {
				due = thaw.(time.Time)
			}
			c.packets <- packet{data[:size], due}
		}
	}()
	return c
}

func (c *slowConn) Read(p []byte) (int, error) {
	if len(c.rest) == 0 {
		next, ok := <-c.packets
		if !ok || !retry.Sleep(c.ctx, time.Until(next.due)) {
			return 0, errors.New("the connection is closed")
		}
		c.rest = next.data
	}
	n := copy(p, c.rest)
	c.rest = c.rest[n:]
	return n, nil
}

func (c *slowConn) Close() error {
	c.close()
	return c.Conn.Close()
}

func connectSlowly(t *testing.T, m *membertest.Member) (*client, *slowNetwork) {
	c, n := &client{sent: map[string]int{}}, new(slowNetwork)
	cfg := sdk.Config{Endpoints: slowEndpoints, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
		conn, err := m.Dial(ctx, addr)
		if err != nil {
			return nil, err
		}
		return n.wrap(conn, addr), nil
	}}
	cfg.Internal.Dial = []grpc.DialOption{grpc.WithUnaryInterceptor(c.unary), grpc.WithStreamInterceptor(c.stream)}
	c.Client = must.Have(sdk.Open(t.Context(), cfg))(t)
	t.Cleanup(func() { c.Close() })
	c.tracker = pulse.Of(c.Conn())
	c.tracker.SetPatient()
	return c, n
}

func TestHealthGetsThroughWhileAnswersAreSlow(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, network := connectSlowly(t, m)
		r := host(t, c)
		lease := leaseOfHost(t, m)
		network.delay.Store(int64(6 * time.Second))
		time.Sleep(time.Minute)
		if sent := c.during(time.Minute); len(sent) != 1 || sent["LeaseKeepAlive"] > 7 || network.open.Load() != 1 {
			t.Errorf("the agent sent %v, and has %d connections", sent, network.open.Load())
		}

		// The reports meet the renewals at different moments.
		check := probe.Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "one"}, Check: "ttl"}
		for n := range 10 {
			status := []registry.Status{registry.StatusCritical, registry.StatusPassing}[n%2]
			if err := r.Report(check, status, ""); err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Second)
			stored, _ := m.View().KV.Get([]byte(check.Instance.HealthKey()))
			if !strings.Contains(string(stored.Value()), status.String()) {
				t.Errorf("a second after the report %s, the health is %s", status, stored.Value())
			}
			time.Sleep(62 * time.Second)
		}

		// Writes that follow each other without a gap do not hold up the renewals.
		background(t, func(ctx context.Context) {
			for port := uint32(81); retry.Sleep(ctx, time.Second); port++ {
				setPort(t, r, port)
			}
		})
		if sent := c.during(2 * time.Minute); sent["LeaseKeepAlive"] < 11 || leaseOfHost(t, m) != lease {
			t.Errorf("the agent sent %v, and has the lease %x instead of %x", sent, leaseOfHost(t, m), lease)
		}
	})
}

func TestAPauseOfAllMembersCostsNoConnectionAndNoPoll(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, network := connectSlowly(t, m)
		host(t, c)
		network.dials.Store(0)
		network.freeze(15*time.Second, slowEndpoints...)
		sent := c.during(75 * time.Second)
		if sent["Range"] > 0 || network.dials.Load() > 3 || network.open.Load() != 1 {
			t.Errorf("sent %v, dialed %d times and has %d connections", sent, network.dials.Load(), network.open.Load())
		}
	})
}

func TestAnAgentLeavesOneFrozenMemberAndClosesItsConnection(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, network := connectSlowly(t, m)
		host(t, c)
		keys := c.cache(t, "b/")
		network.freeze(20*time.Second, network.last.Load().(string))
		written := must.Have(m.Client(t).Put(t.Context(), "b/1", nil))(t)

		ctx, cancel := context.WithTimeout(t.Context(), 8*time.Second)
		defer cancel()
		if _, err := keys.Wait(ctx, written.Header.Revision); err != nil {
			t.Error(err)
		}
		time.Sleep(time.Minute)
		if network.dials.Load() != 2 || network.open.Load() != 1 {
			t.Errorf("dialed %d times and has %d connections", network.dials.Load(), network.open.Load())
		}
	})
}

func TestAShortLeaseDoesNotWaitForAMemberThatHoldsItsRenewal(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c := connect(t, m, "", false)
		c.cache(t, "a/")
		var cfg registrar.Config
		cfg.Node.Name, cfg.Lease.TTL, cfg.Store.Endpoints = "h", 12*time.Second, []string{"127.0.0.1:1"}
		options := registrar.Options{Store: registrar.NewStore(c.Client)}
		r := must.Have(registrar.Open(t.Context(), cfg, options))(t)
		defer r.Abandon()
		setPort(t, r, 80)
		time.Sleep(time.Second)

		// The first renewal is due after 4 s, and times out after 2 s.
		c.deaf.Store(true)
		if sent := c.during(6 * time.Second); sent["LeaseKeepAlive"] != 2 {
			t.Errorf("the agent sent %v", sent)
		}
	})
}

func TestBackgroundCallsLeaveAMemberThatReportsNoLeader(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		// The first member holds writes and refuses reads, as when it is cut off from the others.
		var cutOff atomic.Pointer[grpc.ClientConn]
		intercept := func(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
			next grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			if cutOff.CompareAndSwap(nil, cc) {
				<-ctx.Done()
			} else if cutOff.Load() == cc {
				return rpctypes.ErrGRPCNoLeader
			}
			return next(ctx, method, request, reply, cc, opts...)
		}
		cfg := sdk.Config{Endpoints: slowEndpoints, Dial: m.Dial}
		cfg.Internal.Dial = []grpc.DialOption{grpc.WithUnaryInterceptor(intercept)}
		c := must.Have(sdk.Open(t.Context(), cfg))(t)
		defer c.Close()

		began := time.Now()
		time.AfterFunc(time.Second, func() { _, _ = c.Get(t.Context(), "k") })
		_, err := c.Put(clientinfo.Background(t.Context(), 0), "k", nil)
		if took := time.Since(began); took > 2*time.Second {
			t.Errorf("the write ended after %v: %v", took, err)
		}
	})
}

func TestABackgroundCallWaitsForASlowLogin(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		m.EnableAuth(t)
		slow := func(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn,
			next grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			retry.Sleep(ctx, 6*time.Second)
			return next(ctx, method, request, reply, cc, opts...)
		}
		cfg := sdk.Config{Endpoints: slowEndpoints, Dial: m.Dial, Username: "root", Password: membertest.Password}
		cfg.Internal.Dial = []grpc.DialOption{grpc.WithUnaryInterceptor(slow)}
		c := must.Have(sdk.Open(t.Context(), cfg))(t)
		defer c.Close()

		if _, err := c.Put(clientinfo.Background(t.Context(), 0), "k", nil); err != nil {
			t.Error(err)
		}
	})
}

func TestACacheNoticesARevertedStoreThatSendsNoBeat(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		var network membertest.Network
		network.Set("a:1", m)
		cfg := sdk.Config{Endpoints: []string{"a:1"}, Dial: network.Dial}
		c := &client{Client: must.Have(sdk.Open(t.Context(), cfg))(t)}
		t.Cleanup(func() { c.Close() })
		keys, older := c.cache(t, "a/"), m.Clone(t)
		for range 5 {
			must.Have(c.Put(t.Context(), "a/1", nil))(t)
		}
		time.Sleep(time.Minute)

		network.Set("a:1", older)
		time.Sleep(time.Minute)
		if n := keys.View().Len(); n != 0 || keys.Staleness() != 0 {
			t.Errorf("the cache has %d keys, and is %v old", n, keys.Staleness())
		}
	})
}

func TestAClientStopsDialingOnceAMemberHasAnswered(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, network := connectSlowly(t, m)
		network.freeze(time.Second, slowEndpoints[0])
		network.freeze(5*time.Second, slowEndpoints[1:]...)
		must.Have(c.Put(t.Context(), "k", nil))(t)
		time.Sleep(time.Second)
		if open := network.open.Load(); open != 1 {
			t.Errorf("the client has %d connections", open)
		}
	})
}

func TestHealthGetsThroughASlowMemberOnAShortLease(t *testing.T) {
	bubble(t, func(t *testing.T, m *membertest.Member) {
		c, network := connectSlowly(t, m)
		c.cache(t, "a/")
		var cfg registrar.Config
		cfg.Node.Name, cfg.Lease.TTL, cfg.Store.Endpoints = "h", 15*time.Second, []string{"127.0.0.1:1"}
		options := registrar.Options{Store: registrar.NewStore(c.Client)}
		r := must.Have(registrar.Open(t.Context(), cfg, options))(t)
		defer r.Abandon()
		setPort(t, r, 80)
		time.Sleep(time.Second)
		network.delay.Store(int64(6 * time.Second))
		setPort(t, r, 81) // its outcome stays unknown
		time.Sleep(20 * time.Second)
		setPort(t, r, 80)

		check := probe.Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "one"}, Check: "ttl"}
		if err := r.Report(check, registry.StatusCritical, ""); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Second)
		stored, ok := m.View().KV.Get([]byte(check.Instance.HealthKey()))
		if ok && !strings.Contains(string(stored.Value()), registry.StatusCritical.String()) {
			t.Errorf("the health is %s", stored.Value())
		}
	})
}
