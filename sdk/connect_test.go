package sdk_test

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

// If a client misses the notification that its connection is ready, it waits until a timer fires.
// The test detects that wait because the fake clock advances. The race is rare, so the test opens
// many clients.
func TestTheFirstCallStartsAsSoonAsTheConnectionIsReady(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		for i := range 1000 {
			start := time.Now()
			c := m.Client(t)
			if _, err := c.Get(t.Context(), "k"); err != nil {
				t.Fatal(err)
			}
			if waited := time.Since(start); waited > 0 {
				t.Fatalf("the first call of client %d waited %v", i, waited)
			}
			c.Close()
		}
	})
}

// A slowConn delays its first read, like the connection to an overloaded member.
type slowConn struct {
	net.Conn
	first sync.Once
}

func (c *slowConn) Read(p []byte) (int, error) {
	c.first.Do(func() { time.Sleep(8 * time.Second) })
	return c.Conn.Read(p)
}

func TestASlowHandshakeIsNotStartedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		var dials atomic.Int32
		c, err := sdk.Open(t.Context(), sdk.Config{
			Endpoints: []string{"member:1"}, Timeout: time.Minute,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				dials.Add(1)
				conn, err := m.Dial(ctx, addr)
				return &slowConn{Conn: conn}, err
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Get(t.Context(), "k"); err != nil || dials.Load() != 1 {
			t.Errorf("got %v after %d connection attempts", err, dials.Load())
		}
	})
}

// A countedConn counts the open connections.
type countedConn struct {
	net.Conn
	closed func()
}

func (c countedConn) Close() error {
	c.closed()
	return c.Conn.Close()
}

func TestOtherHandshakesEndWhenOneMemberHasAnswered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		var dials, open atomic.Int32
		var first atomic.Pointer[string]
		c, err := sdk.Open(t.Context(), sdk.Config{
			Endpoints: []string{"a:1", "b:1", "c:1"}, Timeout: time.Minute,
			Dial: func(ctx context.Context, addr string) (net.Conn, error) {
				dials.Add(1)
				first.CompareAndSwap(nil, &addr)
				conn, err := m.Dial(ctx, addr)
				open.Add(1)
				return countedConn{&slowConn{Conn: conn}, sync.OnceFunc(func() { open.Add(-1) })}, err
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Get(t.Context(), "k"); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if dials.Load() != 3 || open.Load() != 1 {
			t.Errorf("%d of %d connections are open; want 1 of 3", open.Load(), dials.Load())
		}
		// The members whose handshakes were canceled remain usable.
		others := slices.DeleteFunc(c.Endpoints(), func(e string) bool { return strings.HasSuffix(e, *first.Load()) })
		if err := c.SetEndpoints(others...); err != nil {
			t.Fatal(err)
		}
		if _, err := c.Get(t.Context(), "k"); err != nil || len(others) != 2 {
			t.Errorf("with the endpoints %q: %v", others, err)
		}
		time.Sleep(time.Minute) // lets the canceled handshake's read end
	})
}
