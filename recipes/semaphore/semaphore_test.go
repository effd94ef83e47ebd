package semaphore_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/semaphore"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestSemaphore(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		for _, tc := range []struct {
			name string
			test func(*testing.T, *sdk.Client)
		}{
			{"permits never exceed the limit", bound},
			{"a request for many is not overtaken", order},
			{"all clients must agree on the limit", limits},
			{"a changed limit applies to waiters", resize},
			{"a waiter that gives up lets those behind it pass", givingUp},
			{"a holder that died gives its permits back", lost},
		} {
			t.Run(tc.name, func(t *testing.T) { tc.test(t, c) })
		}
	})
}

func bound(t *testing.T, c *sdk.Client) {
	const limit = 3
	var out, most atomic.Int32
	var wg sync.WaitGroup
	for range 3 {
		s := semaphore.New(recipetest.Session(t, c), "bound", limit)
		for range 4 {
			wg.Go(func() {
				for range 5 {
					n := 1 + rand.IntN(2)
					p, err := s.Acquire(t.Context(), n)
					if err != nil {
						t.Error(err)
						return
					}
					now := out.Add(int32(n))
					if now > limit {
						t.Errorf("%d permits are out", now)
					}
					most.Store(max(most.Load(), now))
					<-time.After(time.Duration(rand.IntN(3)) * time.Millisecond)
					out.Add(int32(-n))
					if err := p.Release(t.Context()); err != nil {
						t.Error(err)
					}
				}
			})
		}
	}
	wg.Wait()
	if most.Load() < 2 {
		t.Errorf("at most %d permits were held at once; want concurrent holders", most.Load())
	}
	recipetest.AwaitKeys(t, c, "bound", 0)
}

// acquire acquires n permits in a goroutine, and sends the result on the returned channel.
func acquire(ctx context.Context, t *testing.T, s *semaphore.Semaphore, n int) <-chan *semaphore.Permit {
	out := make(chan *semaphore.Permit, 1)
	go func() {
		p, err := s.Acquire(ctx, n)
		if err != nil && ctx.Err() == nil {
			t.Error(err)
		}
		out <- p
	}()
	return out
}

func take(t *testing.T, s *semaphore.Semaphore, n int) *semaphore.Permit {
	t.Helper()
	p, err := s.TryAcquire(t.Context(), n)
	if err != nil {
		t.Fatal(err)
	}
	return p
}

func release(t *testing.T, p *semaphore.Permit) {
	t.Helper()
	if p == nil {
		t.Fatal("there is nothing to release")
	}
	if err := p.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
}

func order(t *testing.T, c *sdk.Client) {
	s := semaphore.New(recipetest.Session(t, c), "order/", 3)
	a, b := take(t, s, 1), take(t, s, 1)
	all := acquire(t.Context(), t, s, 3)
	recipetest.AwaitKeys(t, c, "order", 3)
	if _, err := s.TryAcquire(t.Context(), 1); !errors.Is(err, semaphore.ErrBusy) {
		t.Errorf("overtaking: %v; want ErrBusy", err)
	}
	one, another := acquire(t.Context(), t, s, 1), acquire(t.Context(), t, s, 1)
	recipetest.AwaitKeys(t, c, "order", 5)
	release(t, b)
	release(t, a)
	p := <-all
	select {
	case <-one:
		t.Error("more permits were granted than the limit allows")
	case <-another:
		t.Error("more permits were granted than the limit allows")
	default:
	}
	release(t, p)
	x, y := <-one, <-another
	if err := x.Verify(t.Context()); err != nil {
		t.Error(err)
	}
	release(t, x)
	if err := x.Verify(t.Context()); !errors.Is(err, semaphore.ErrNotHeld) || !errors.Is(err, semaphore.ErrReleased) {
		t.Errorf("verify after release: %v", err)
	}
	release(t, y)
}

func limits(t *testing.T, c *sdk.Client) {
	session := recipetest.Session(t, c)
	if _, err := semaphore.New(session, "limits", 0).Acquire(t.Context(), 1); !errors.Is(err, semaphore.ErrLimit) {
		t.Errorf("no limit given or stored: %v; want ErrLimit", err)
	}
	release(t, take(t, semaphore.New(session, "limits", 2), 2))
	release(t, take(t, semaphore.New(session, "limits", 0), 2))
	for _, wrong := range [][2]int{{3, 1}, {2, 3}, {0, 3}, {2, 0}} {
		if _, err := semaphore.New(session, "limits", wrong[0]).Acquire(t.Context(), wrong[1]); !errors.Is(err, semaphore.ErrLimit) {
			t.Errorf("acquiring %d permits with limit %d when the stored limit is 2: %v; want ErrLimit", wrong[1], wrong[0], err)
		}
	}
	recipetest.AwaitKeys(t, c, "limits", 0)
}

func resize(t *testing.T, c *sdk.Client) {
	s := semaphore.New(recipetest.Session(t, c), "resize", 1)
	set := func(n int) {
		t.Helper()
		if _, err := c.Put(t.Context(), "resize", fmt.Append(nil, n)); err != nil {
			t.Fatal(err)
		}
	}
	out := []*semaphore.Permit{take(t, s, 1)}
	var waiting []<-chan *semaphore.Permit
	for i := range 4 {
		waiting = append(waiting, acquire(t.Context(), t, s, 1))
		recipetest.AwaitKeys(t, c, "resize", int64(i)+2)
	}
	set(3)
	for _, w := range waiting[:2] {
		out = append(out, <-w)
	}
	// With the limit lowered to two, any two of the three permits must be released before another
	// is granted.
	set(2)
	release(t, out[0])
	select {
	case <-waiting[2]:
		t.Error("a third permit of two")
	default:
	}
	release(t, out[1])
	release(t, <-waiting[2])
	release(t, <-waiting[3])
	release(t, out[2])
}

func givingUp(t *testing.T, c *sdk.Client) {
	s := semaphore.New(recipetest.Session(t, c), "giving up", 2)
	held := take(t, s, 1)
	ctx, cancel := context.WithCancel(t.Context())
	both := acquire(ctx, t, s, 2)
	recipetest.AwaitKeys(t, c, "giving up", 2)
	behind := acquire(t.Context(), t, s, 1)
	recipetest.AwaitKeys(t, c, "giving up", 3)
	cancel()
	if p := <-both; p != nil {
		t.Error("a canceled waiter got permits")
	}
	release(t, <-behind)
	release(t, held)
	recipetest.AwaitKeys(t, c, "giving up", 0)
}

func lost(t *testing.T, c *sdk.Client) {
	dying := recipetest.Session(t, c, sdk.WithTTL(2*time.Second))
	p := take(t, semaphore.New(dying, "lost", 1), 1)
	next := acquire(t.Context(), t, semaphore.New(recipetest.Session(t, c), "lost", 1), 1)
	recipetest.AwaitKeys(t, c, "lost", 2)
	if err := c.Revoke(t.Context(), dying.Lease()); err != nil {
		t.Fatal(err)
	}
	release(t, <-next)
	<-p.Context().Done()
	if cause := context.Cause(p.Context()); !errors.Is(cause, sdk.ErrSessionLost) {
		t.Errorf("cause %v; want ErrSessionLost", cause)
	}
}
