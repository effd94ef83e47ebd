package dispatch

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// rig is a test fixture with a member that runs the dispatch service, and a consumer "m" of the
// queue "q".
type rig struct {
	*testing.T
	member *membertest.Member
	store  *sdk.Client
	caller atomic.Int32 // caller identity of the next stream
	wait   Request
	result Result // result of the Wait request
	puts   int
}

func run(t *testing.T, test func(*rig)) {
	synctest.Test(t, func(t *testing.T) {
		r, ready := &rig{T: t}, make(chan struct{})
		r.member = membertest.Open(t, func(s grpc.ServiceRegistrar) {
			Register(s, Config{
				Client: func(context.Context) (*sdk.Client, error) { <-ready; return r.store, nil },
				Caller: func(context.Context) any { return r.caller.Load() },
			})
		})
		r.store = r.member.Client(t)
		close(ready)
		s, err := sdk.NewSession(t.Context(), r.store)
		r.check(err)
		defer s.Close(t.Context())
		res, err := r.store.Put(t.Context(), "q/marks/m", nil)
		r.check(err)
		r.wait = Request{Kind: Wait, ID: "1", Owner: "m", Rev: res.Header.Revision, Seen: res.Header.Revision, Lease: s.Lease()}
		test(r)
	})
}

func (r *rig) check(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// open returns a client whose stream is open. A client opens its stream only after it has made
// enough calls.
func open(t *testing.T, store *sdk.Client) *Client {
	c := NewClient(store, "q/")
	for range busyCalls {
		if _, err := c.Do(t.Context(), Request{Kind: Ack, ID: "x", Owner: "x", Rev: 1}); !errors.Is(err, ErrDeclined) {
			t.Fatalf("a call without a stream returned %v", err)
		}
	}
	synctest.Wait()
	return c
}

func (r *rig) put(c *Client) error {
	r.puts++
	_, err := c.Do(r.Context(), Request{Kind: Put, ID: fmt.Sprint(r.puts), Value: []byte(unclaimed + "v")})
	return err
}

// hold fills the queue with the given number of ready items and makes the member notice them. It
// then sends a Wait request in the background.
func (r *rig) hold(producer, consumer *Client, ready int) <-chan error {
	for i := range ready - 1 {
		_, err := r.store.Put(r.Context(), fmt.Sprint("q/ready/old", i), nil)
		r.check(err)
	}
	_, err := r.store.Put(r.Context(), "q/waiting/other/1", nil)
	r.check(err)
	r.check(r.put(producer))
	synctest.Wait()
	done := make(chan error, 1)
	go func() {
		var err error
		r.result, err = consumer.Do(r.Context(), r.wait)
		done <- err
	}()
	synctest.Wait()
	return done
}

func (r *rig) has(prefix, want string) {
	r.Helper()
	res, err := r.store.Get(r.Context(), prefix, sdk.WithPrefix())
	r.check(err)
	var got []string
	for _, kv := range res.KVs {
		got = append(got, kv.Key[len(prefix):]+"="+string(kv.Value))
	}
	if strings.Join(got, ",") != want {
		r.Errorf("%s has %q, want %q", prefix, got, want)
	}
}

func TestAPutGoesToAHeldWait(t *testing.T) {
	run(t, func(r *rig) {
		c := open(r.T, r.store)
		done := r.hold(c, c, 1)
		r.check(r.put(c))
		r.check(<-done)
		r.has("q/held/m/", "=1+2=1 1 v")
		if r.result.ID != "2" || string(r.result.Value) != "1 1 v" {
			r.Errorf("the wait returned %+v", r.result)
		}
		r.has("q/waiting/m/", "")
	})
}

func TestWaitGetsKeyUnlessPutCanServeIt(t *testing.T) {
	for name, test := range map[string]func(*rig, *Client) <-chan error{
		"no put in time": func(r *rig, c *Client) <-chan error { return r.hold(c, c, 1) },
		"more items than seats": func(r *rig, c *Client) <-chan error {
			defer func() { r.check(r.put(c)) }()
			return r.hold(c, c, 2)
		},
		"put of another caller": func(r *rig, c *Client) <-chan error {
			r.caller.Add(1)
			other := open(r.T, r.store)
			defer func() { r.check(r.put(other)) }()
			return r.hold(c, c, 1)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				r.check(<-test(r, open(r.T, r.store)))
				r.has("q/held/", "")
				r.has("q/waiting/m/", "1=")
			})
		})
	}
}

func TestChangedMarkerPreventsAssignment(t *testing.T) {
	for name, op := range map[string]sdk.Op{"deleted": sdk.OpDelete("q/marks/m"), "rewritten": sdk.OpPut("q/marks/m", nil)} {
		run(t, func(r *rig) {
			c := open(r.T, r.store)
			done := r.hold(c, c, 1)
			_, err := r.store.Txn(r.Context(), sdk.Txn{Then: []sdk.Op{op}})
			r.check(err)
			if put, wait := r.put(c), <-done; !errors.Is(put, ErrDeclined) || !errors.Is(wait, ErrDeclined) {
				r.Errorf("mark %s: the put returned %v and the wait %v", name, put, wait)
			}
			r.has("q/held/", "")
			r.has("q/items/", "1=")
		})
	}
}

func TestBrokenStreamYieldsUnknownOutcome(t *testing.T) {
	run(t, func(r *rig) {
		conns := make(chan net.Conn, 10)
		store, err := sdk.Open(r.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: func(ctx context.Context, addr string) (net.Conn, error) {
			conn, err := r.member.Dial(ctx, addr)
			conns <- conn
			return conn, err
		}})
		r.check(err)
		defer store.Close()
		c := open(r.T, store)
		done := r.hold(open(r.T, r.store), c, 1)
		r.check((<-conns).Close())
		if err := <-done; !errors.Is(err, sdk.ErrUnknownOutcome) {
			r.Errorf("the wait returned %v", err)
		}
		if err := r.put(c); !errors.Is(err, ErrDeclined) {
			r.Errorf("the next request returned %v", err)
		}
		<-time.After(2 * holdTime)
		r.has("q/waiting/m/", "")
	})
}

func TestAnIdleStreamEnds(t *testing.T) {
	run(t, func(r *rig) {
		c := open(r.T, r.store)
		r.check(r.put(c))
		<-time.After(quietTime + 2*time.Second)
		c.mu.Lock()
		defer c.mu.Unlock()
		if c.running || c.current != nil {
			r.Error("the stream is still open")
		}
	})
}

func TestClientBacksOffFromServerWithoutService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := open(t, membertest.Open(t).Client(t))
		c.mu.Lock()
		defer c.mu.Unlock()
		if pause := time.Until(c.notBefore); c.running || pause != absencePause {
			t.Errorf("running: %t, pause %v", c.running, pause)
		}
	})
}

func TestBadInputEndsTheStream(t *testing.T) {
	ack := appendRequest(nil, 1, &Request{Kind: Ack, ID: "x", Owner: "x", Rev: 1})
	var flood []byte
	for seq := range uint64(10 * maxUnanswered) {
		flood = appendRequest(flood, seq, &Request{Kind: Ack, ID: "x", Owner: "x", Rev: 1})
	}
	for name, messages := range map[string][2][]byte{
		"no prefix":      {nil, ack},
		"cut short":      {[]byte("q/"), ack[:len(ack)-1]},
		"unknown kind":   {[]byte("q/"), appendRequest(nil, 1, &Request{Kind: 9, ID: "x", Owner: "x", Rev: 1})},
		"no revision":    {[]byte("q/"), appendRequest(nil, 1, &Request{Kind: Wait, ID: "x", Owner: "x"})},
		"not a state":    {[]byte("q/"), appendRequest(nil, 1, &Request{Kind: Put, ID: "x", Value: []byte("1")})},
		"value too long": {[]byte("q/"), appendRequest(nil, 1, &Request{Kind: Put, ID: "x", Value: []byte(unclaimed + strings.Repeat("v", maxValue))})},
		"too many":       {[]byte("q/"), flood},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(r *rig) {
				conn, err := musterpb.NewQueueClient(r.store.Conn()).Dispatch(r.Context())
				r.check(err)
				for _, m := range messages {
					_ = conn.SendMsg(wrapperspb.Bytes(m)) // RecvMsg reports the cause of a failure
				}
				for err == nil {
					err = conn.RecvMsg(new(wrapperspb.BytesValue))
				}
				if status.Code(err) != codes.InvalidArgument {
					r.Errorf("the stream ended with %v", err)
				}
				r.has("q/items/", "")
			})
		})
	}
}

// frozenConn receives nothing while frozen is set.
type frozenConn struct {
	net.Conn
	frozen *atomic.Bool
}

func (c frozenConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.frozen.Load() {
			return n, err
		}
	}
}

func TestARequestLeavesAFrozenMemberAfterTheClientsTimeout(t *testing.T) {
	run(t, func(r *rig) {
		const timeout = 700 * time.Millisecond
		var frozen, never atomic.Bool
		store, err := sdk.Open(r.Context(), sdk.Config{
			Endpoints: []string{"first:1"}, Timeout: timeout,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				conn, err := r.member.Dial(ctx, addr)
				if addr == "first:1" {
					return frozenConn{conn, &frozen}, err
				}
				return frozenConn{conn, &never}, err
			},
		})
		r.check(err)
		defer store.Close()
		c := open(r.T, store)
		r.check(store.SetEndpoints("first:1", "second:1"))
		<-time.After(timeout / 2)
		r.check(r.put(c))
		frozen.Store(true)
		began := time.Now()
		if err := r.put(c); !errors.Is(err, sdk.ErrUnknownOutcome) || time.Since(began) != timeout {
			r.Errorf("the put returned %v after %v", err, time.Since(began))
		}
		_, err = store.Put(r.Context(), "next", nil)
		r.check(err)
	})
}
