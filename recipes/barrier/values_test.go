package barrier_test

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

func TestValuesThatOthersWrote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := membertest.Open(t).Client(t)
		b, double := barrier.New(c, "b"), barrier.NewDouble(recipetest.Session(t, c), "b", 1)
		enterDouble := func(ctx context.Context) error { return (<-enter(ctx, double)).err }
		for i, tc := range []struct {
			before     string
			call       func(context.Context) error
			after, err string
		}{
			{"raised\n", b.Wait, "raised\n", "deadline"},
			{"lowered\n", b.Wait, "lowered\n", ""},
			{"raised\r\n", b.Lower, "lowered", ""},
			{"raised\n", b.Raise, "raised\n", ""},
			{"down", b.Raise, "raised", ""},
			{"5000\n", b.Raise, "5000\n", "use another name"},
			{"open 17", b.Raise, "open 17", "use another name"},
			{"5000", b.Lower, "5000", ""},
			{"raised", enterDouble, "raised", "use another name"},
			{"version 2", enterDouble, "version 2", "use another name"},
		} {
			if _, err := c.Put(t.Context(), "b", []byte(tc.before)); err != nil {
				t.Fatal(err)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := tc.call(ctx)
			cancel()
			if (err == nil) != (tc.err == "") || (err != nil && !strings.Contains(err.Error(), tc.err)) {
				t.Errorf("case %d: got %v, want %q", i, err, tc.err)
			}
			r, err := c.Get(t.Context(), "b")
			if kv, _ := r.First(); string(kv.Value) != tc.after {
				t.Errorf("case %d: the key holds %q, %v; want %q", i, kv.Value, err, tc.after)
			}
		}
	})
}

func TestAParticipantOfAnotherSizeIsNotCounted(t *testing.T) {
	for _, when := range []string{"open", "done"} {
		t.Run("it reads a round that is "+when, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { refuseLate(t, when == "done") })
		})
	}
}

func refuseLate(t *testing.T, afterRound bool) {
	m := membertest.Open(t)
	slow, wire := recipetest.Wired(t, m.Dial)
	join := func(c *sdk.Client, n int) <-chan entered {
		out := enter(t.Context(), barrier.NewDouble(recipetest.Session(t, c), "d", n))
		<-time.After(100 * time.Millisecond)
		return out
	}
	resume := make(chan struct{})
	wire.At("get d get d/", recipetest.Before(func() { <-resume }))

	first, refused := join(m.Client(t), 2), join(slow, 3)
	if len(first) > 0 {
		close(resume)
		t.Fatal("a barrier for two opened for one")
	}
	second := join(m.Client(t), 2)
	leave := func() {
		var wg sync.WaitGroup
		for _, e := range []entered{<-first, <-second} {
			wg.Go(func() {
				if e.err == nil {
					e.err = e.in.Leave(t.Context())
				}
				if e.err != nil {
					t.Error(e.err)
				}
			})
		}
		wg.Wait()
	}
	if afterRound {
		leave()
	} else {
		defer leave()
	}

	close(resume)
	if e := <-refused; !errors.Is(e.err, barrier.ErrSize) {
		t.Errorf("got %v, want ErrSize", e.err)
	}
}
