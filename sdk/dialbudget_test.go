package sdk

import (
	"context"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// A site has the endpoints 0:1, 1:1 and so on, and counts the sockets of all of them.
type site struct {
	*balancer
	route   func(endpoint int) (backend int)
	sockets atomic.Int64
	live    atomic.Int64
}

func (s *site) dial(ctx context.Context, addr string) (net.Conn, error) {
	b, closed := s.backends[s.route(int(addr[0]-'0'))], make(chan struct{})
	conn, err := b.dial(ctx)
	if err != nil {
		return nil, err
	}

	s.sockets.Add(1)
	s.live.Add(1)
	return &backendConn{conn, b, &s.reads, closed, sync.OnceFunc(func() { close(closed); s.live.Add(-1) })}, nil
}

// client returns a client that prefers the endpoints in order. Stable ones are known not to be the
// members' own addresses.
func (s *site) client(t *testing.T, endpoints int, stable, agent bool) *Client {
	cfg := Config{Dial: s.dial}
	for i := range endpoints {
		cfg.Endpoints = append(cfg.Endpoints, fmt.Sprintf("%d:1", i))
	}
	c, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })

	c.conn.SetStable(func(string) bool { return stable })
	copy(c.conn.mu.ring, c.conn.mu.members)
	if agent {
		c.conn.pulse.SetPatient()
	}
	return c
}

// eachKindOfClient runs a test in a bubble for each combination of the arguments of site.client.
func eachKindOfClient(t *testing.T, sizes []int, test func(t *testing.T, endpoints int, stable, agent bool)) {
	for _, n := range sizes {
		for _, stable := range []bool{false, true} {
			for _, agent := range []bool{false, true} {
				t.Run(fmt.Sprintf("endpoints=%d,stable=%v,agent=%v", n, stable, agent), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) { test(t, n, stable, agent) })
				})
			}
		}
	}
}

func readForever(t *testing.T, c *Client) {
	repeat(t, func(ctx context.Context) {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = c.Get(ctx, "k")
	})
}

func pollForever(t *testing.T, c *Client) {
	repeat(t, func(ctx context.Context) { _, _ = c.Get(clientinfo.Background(ctx, time.Minute), "k") })
}

func TestPauseCostsAtMostThreeHandshakesAtAllEndpoints(t *testing.T) {
	loads := map[string]func(*testing.T, *Client){
		"renewals": renewForever, "reads": readForever, "polls": pollForever,
		"all": func(t *testing.T, c *Client) { renewForever(t, c); readForever(t, c); pollForever(t, c) },
	}
	for name, load := range loads {
		t.Run(name, func(t *testing.T) {
			eachKindOfClient(t, []int{1, 2, 3, 4, 7}, func(t *testing.T, endpoints int, stable, agent bool) {
				s := &site{balancer: newBalancer(t), route: func(i int) int { return i % 3 }}
				c := s.client(t, endpoints, stable, agent)
				load(t, c)
				time.Sleep(1900 * time.Millisecond)

				s.sockets.Store(0)
				for _, b := range s.backends {
					time.AfterFunc(15*time.Second, b.freeze())
				}
				time.Sleep(15 * time.Second)
				ctx, cancel := context.WithTimeout(t.Context(), time.Second)
				defer cancel()
				if _, err := c.Get(ctx, "k"); err != nil {
					t.Errorf("after the pause: %v", err)
				}

				time.Sleep(time.Minute)
				if n, live := s.sockets.Load(), s.live.Load(); n > 3 || live != 1 {
					t.Errorf("got %d handshakes, and %d connections at the end; want at most 3, and 1", n, live)
				}
			})
		})
	}
}

func TestElectionAfterAPauseSharesItsHandshakes(t *testing.T) {
	eachKindOfClient(t, []int{1, 3, 7}, func(t *testing.T, endpoints int, stable, agent bool) {
		s := &site{balancer: newBalancer(t), route: func(i int) int { return i % 3 }}
		renewForever(t, s.client(t, endpoints, stable, agent))
		time.Sleep(1900 * time.Millisecond)

		s.sockets.Store(0)
		s.loseQuorum()
		for _, b := range s.backends {
			time.AfterFunc(15*time.Second, b.freeze())
			time.AfterFunc(17*time.Second, func() { b.leaderless.Store(false) })
		}
		time.Sleep(time.Minute)
		if n := s.sockets.Load(); n > 3 {
			t.Errorf("got %d handshakes; want at most 3", n)
		}
	})
}

func TestSessionBehindSeveralBalancersOutlivesItsMember(t *testing.T) {
	for _, endpoints := range []int{2, 3, 5} {
		// The balancers may notice only after the client has tried them.
		for _, noticed := range []time.Duration{0, 4500 * time.Millisecond} {
			synctest.Test(t, func(t *testing.T) {
				s := &site{balancer: newBalancer(t)}
				s.route = func(int) int { return int(s.target.Load()) }
				session, err := NewBubbleSession(t.Context(), s.client(t, endpoints, true, false), WithSessionLease(1))
				if err != nil {
					t.Fatal(err)
				}
				defer session.Orphan()

				time.Sleep(4 * time.Second)
				s.backends[0].freeze()
				time.Sleep(noticed)
				s.target.Store(1)
				time.Sleep(time.Minute)
				if err, live := session.Err(), s.live.Load(); err != nil || live != 1 {
					t.Errorf("%d endpoints, after %v: got %v, %d connections; want nil, 1",
						endpoints, noticed, err, live)
				}
			})
		}
	}
}

// After three attempts that all reach the dead member, the budget must fill again.
func TestClientLeavesADeadMemberThatBalancersNoticeLate(t *testing.T) {
	eachKindOfClient(t, []int{1, 2, 3, 7}, func(t *testing.T, endpoints int, stable, agent bool) {
		s := &site{balancer: newBalancer(t)}
		s.route = func(int) int { return int(s.target.Load()) }
		c := s.client(t, endpoints, stable, agent)
		var served atomic.Bool
		repeat(t, func(ctx context.Context) {
			_, err := c.KeepAliveOnce(ctx, 1)
			served.Store(served.Load() || (err == nil && s.target.Load() == 1))
		})
		time.Sleep(1900 * time.Millisecond)

		s.backends[0].freeze()
		time.Sleep(15 * time.Second)
		s.target.Store(1)
		time.Sleep(21 * time.Second)
		if !served.Load() {
			t.Error("the client has not reached a working member")
		}
	})
}

func TestClientPassesTheLargestMinorityOfFrozenMembers(t *testing.T) {
	eachKindOfClient(t, []int{3, 5, 7}, func(t *testing.T, endpoints int, stable, agent bool) {
		s := &site{balancer: newBalancer(t), route: func(i int) int { return min(i/(endpoints/2), 1) }}
		c := s.client(t, endpoints, stable, agent)
		renewForever(t, c)
		time.Sleep(1900 * time.Millisecond)

		s.backends[0].freeze()
		time.Sleep(map[int]time.Duration{3: 4 * time.Second, 5: 6 * time.Second, 7: 9 * time.Second}[endpoints])
		if stable && endpoints == 7 {
			time.Sleep(handshakeWindow) // a spare connection has been the third attempt
		}
		if s.backends[1].calls.Load() == 0 {
			t.Error("the client has not reached a working member")
		}
	})
}

func TestNewClientFindsTheLastWorkingMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{balancer: newBalancer(t), route: func(i int) int { return i / 6 }}
		s.backends[0].freeze()
		if _, err := s.client(t, 7, false, false).Get(t.Context(), "k"); err != nil {
			t.Error(err)
		}
	})
}

// A balancer closes the connections for which it has no member.
func TestClosedSocketsDoNotUseTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &site{balancer: newBalancer(t), route: func(i int) int { return min(i, 1) }}
		c := s.client(t, 7, false, false)
		c.conn.cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			if addr == "0:1" || addr == "6:1" {
				return s.dial(ctx, addr)
			}
			near, far := net.Pipe()
			return near, far.Close()
		}
		renewForever(t, c)
		time.Sleep(1900 * time.Millisecond)

		s.backends[0].freeze()
		time.Sleep(5 * time.Second)
		if s.backends[1].calls.Load() == 0 {
			t.Error("the client has not reached the working member")
		}
	})
}
