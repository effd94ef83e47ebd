package barrier_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func TestBarrier(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		for _, tc := range []struct {
			name string
			test func(*testing.T, *sdk.Client)
		}{
			{"Wait returns once the barrier is lowered and not held", opens},
			{"a timeout is an error", expires},
			{"a dead holder doesn't keep it up", dies},
			{"a round starts and ends with its last participant", rounds},
			{"a participant that gives up before the start is replaced", replaced},
			{"a lost participant breaks the round", breaks},
			{"participants have to agree on their number", size},
		} {
			t.Run(tc.name, func(t *testing.T) { tc.test(t, c) })
		}
		t.Run("a lost participant does not get the next round's result", func(t *testing.T) { overtaken(t, cluster, c) })
	})
}

func opens(t *testing.T, c *sdk.Client) {
	b := barrier.New(c, "opens/")
	if err := b.Wait(t.Context()); err != nil {
		t.Fatalf("a barrier that was never raised: %v", err)
	}
	for range 2 { // Raise is idempotent
		if err := b.Raise(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	h, err := b.Hold(t.Context(), recipetest.Session(t, c))
	if err != nil {
		t.Fatal(err)
	}
	var released atomic.Bool
	var waiting sync.WaitGroup
	for range 3 {
		waiting.Go(func() {
			if err := b.Wait(t.Context()); err != nil || !released.Load() {
				t.Errorf("Wait returned %v while the barrier was closed: %v", err, !released.Load())
			}
		})
	}
	if err := b.Lower(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := h.Verify(t.Context()); err != nil {
		t.Fatal(err)
	}
	released.Store(true)
	if err := h.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	waiting.Wait()
}

func expires(t *testing.T, c *sdk.Client) {
	b := barrier.New(c, "expires")
	if err := b.Raise(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := b.Wait(ctx); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v; want the deadline's error", err)
	}
}

func dies(t *testing.T, c *sdk.Client) {
	b, s := barrier.New(c, "dies"), recipetest.Session(t, c, sdk.WithTTL(2*time.Second))
	h, err := b.Hold(t.Context(), s)
	if err != nil {
		t.Fatal(err)
	}
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	if err := b.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	<-h.Context().Done()
	if cause := context.Cause(h.Context()); !errors.Is(cause, sdk.ErrSessionLost) {
		t.Errorf("cause %v; want ErrSessionLost", cause)
	}
}

// rounds uses more participants than fit in one round, so that some wait for the next round while
// the current one runs.
func rounds(t *testing.T, c *sdk.Client) {
	const n, participants, times = 3, 6, 4
	var inside, left atomic.Int32
	var wg sync.WaitGroup
	for range participants {
		d := barrier.NewDouble(recipetest.Session(t, c), "rounds", n)
		wg.Go(func() {
			for range times {
				in, err := d.Enter(t.Context())
				if err != nil {
					t.Error(err)
					return
				}
				if now := inside.Add(1); now > n {
					t.Errorf("%d participants are inside; want at most %d", now, n)
				}
				if err := in.Verify(t.Context()); err != nil {
					t.Error(err)
				}
				inside.Add(-1)
				left.Add(1)
				if err := in.Leave(t.Context()); err != nil {
					t.Error(err)
				}
				if got := left.Load(); got < n {
					t.Errorf("Leave returned when only %d participants were done", got)
				}
			}
		})
	}
	wg.Wait()
	recipetest.AwaitKeys(t, c, "rounds", 0)
}

// entered is the result of Enter.
type entered struct {
	in  *barrier.Inside
	err error
}

func enter(ctx context.Context, d *barrier.Double) <-chan entered {
	out := make(chan entered, 1)
	go func() {
		in, err := d.Enter(ctx)
		out <- entered{in, err}
	}()
	return out
}

func replaced(t *testing.T, c *sdk.Client) {
	d := barrier.NewDouble(recipetest.Session(t, c), "replaced", 3)
	first := enter(t.Context(), d)
	ctx, cancel := context.WithCancel(t.Context())
	impatient := enter(ctx, d)
	recipetest.AwaitKeys(t, c, "replaced", 2)
	cancel()
	if e := <-impatient; !errors.Is(e.err, context.Canceled) {
		t.Errorf("got %v; want context.Canceled", e.err)
	}
	second := enter(t.Context(), d)
	recipetest.AwaitKeys(t, c, "replaced", 2)
	select {
	case e := <-first:
		t.Errorf("a barrier for three opened with two participants: %v", e.err)
	default:
	}
	third := enter(t.Context(), d)
	var wg sync.WaitGroup
	for _, e := range []entered{<-first, <-second, <-third} {
		if e.err != nil {
			t.Fatal(e.err)
		}
		wg.Go(func() {
			for range 2 { // a repeated call is harmless
				if err := e.in.Leave(t.Context()); err != nil {
					t.Error(err)
				}
			}
		})
	}
	wg.Wait()
}

func breaks(t *testing.T, c *sdk.Client) {
	dying := recipetest.Session(t, c, sdk.WithTTL(2*time.Second))
	lost := enter(t.Context(), barrier.NewDouble(dying, "breaks", 2))
	e := <-enter(t.Context(), barrier.NewDouble(recipetest.Session(t, c), "breaks", 2))
	l := <-lost
	if e.err != nil || l.err != nil {
		t.Fatal(e.err, l.err)
	}
	leaving := make(chan error, 1)
	go func() { leaving <- e.in.Leave(t.Context()) }()
	if err := c.Revoke(t.Context(), dying.Lease()); err != nil {
		t.Fatal(err)
	}
	if err := <-leaving; !errors.Is(err, barrier.ErrBroken) {
		t.Errorf("got %v; want ErrBroken", err)
	}
	recipetest.AwaitKeys(t, c, "breaks", 0)
}

func overtaken(t *testing.T, cluster *mustertest.Cluster, c *sdk.Client) {
	faulty, cut := recipetest.Cuttable(cluster)
	s := recipetest.Session(t, faulty, sdk.WithTTL(time.Hour))
	lost := enter(t.Context(), barrier.NewDouble(s, "overtaken", 2))
	party := barrier.NewDouble(recipetest.Session(t, c), "overtaken", 2)
	e := <-enter(t.Context(), party)
	l := <-lost
	if e.err != nil || l.err != nil {
		t.Fatal(e.err, l.err)
	}
	leaving := make(chan error, 1)
	// The client marks itself as done and then starts a watch. Disconnect the client when it sends
	// that watch request.
	cut.AtRequest("overtaken/\x12\x0aovertaken0\x18")
	go func() { leaving <- l.in.Leave(t.Context()) }()
	cut.Await()
	if err := c.Revoke(t.Context(), s.Lease()); err != nil {
		t.Fatal(err)
	}
	if err := e.in.Leave(t.Context()); !errors.Is(err, barrier.ErrBroken) {
		t.Errorf("remaining participant: %v; want ErrBroken", err)
	}
	next := []<-chan entered{enter(t.Context(), party), enter(t.Context(), party)}
	var wg sync.WaitGroup
	for _, in := range next {
		e := <-in
		if e.err != nil {
			t.Fatal(e.err)
		}
		wg.Go(func() {
			if err := e.in.Leave(t.Context()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	cut.Restore()
	if err := <-leaving; !errors.Is(err, barrier.ErrNotHeld) {
		t.Errorf("got %v; want ErrNotHeld", err)
	}
}

func size(t *testing.T, c *sdk.Client) {
	ctx, cancel := context.WithCancel(t.Context())
	s := recipetest.Session(t, c)
	first := enter(ctx, barrier.NewDouble(s, "size", 3))
	recipetest.AwaitKeys(t, c, "size", 1)
	for _, n := range []int{0, 1, 4} {
		if _, err := barrier.NewDouble(s, "size", n).Enter(t.Context()); !errors.Is(err, barrier.ErrSize) {
			t.Errorf("%d: got %v; want ErrSize", n, err)
		}
	}
	cancel()
	if e := <-first; !errors.Is(e.err, context.Canceled) {
		t.Error(fmt.Errorf("the first one: %w", e.err))
	}
}
