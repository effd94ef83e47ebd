package barrier_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/barrier"
	"github.com/musterhq/muster/recipes/internal/recipetest"
)

const crowd = 40

func TestADoubleBarrierCostsFewRequestsForEachParticipant(t *testing.T) {
	for name, tc := range map[string]struct {
		size int
		late time.Duration // by how much half of the participants are late
	}{
		"many rounds":                {size: 2},
		"a burst after a long delay": {size: crowd, late: 2 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, wire := recipetest.Wired(t, membertest.Open(t).Dial)
				d := barrier.NewDouble(recipetest.Session(t, c), "b", tc.size)
				wire.SetLatency(time.Millisecond)
				var wg sync.WaitGroup
				for i := range crowd {
					wg.Go(func() {
						retry.Sleep(t.Context(), time.Duration(i%2)*tc.late)
						in, err := d.Enter(t.Context())
						if err == nil {
							err = in.Leave(t.Context())
						}
						if err != nil {
							t.Error(err)
						}
					})
				}
				wg.Wait()
				if each := wire.Count("^Txn|^Range|^LeaseTimeToLive") / crowd; each > 14 {
					t.Errorf("%d requests for each participant; want at most 14", each)
				}
			})
		})
	}
}

func TestTheNextWaiterOpensADoubleBarrierIfTheFirstGivesUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := barrier.NewDouble(recipetest.Session(t, membertest.Open(t).Client(t)), "b", 3)
		impatient, giveUp := context.WithCancel(t.Context())
		first := enter(impatient, d)
		synctest.Wait()
		others := []<-chan entered{enter(t.Context(), d)}
		synctest.Wait()
		giveUp()
		<-first
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for _, e := range slices.Backward(append(others, enter(ctx, d), enter(ctx, d))) {
			if err := (<-e).err; err != nil {
				t.Fatal(err)
			}
		}
	})
}

func TestNotEveryReleasedHoldWakesTheWaiters(t *testing.T) {
	for _, newestFirst := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m := membertest.Open(t)
			s := recipetest.Session(t, m.Client(t))
			var holds []*barrier.Hold
			for range crowd {
				h, err := barrier.New(s.Client(), "b").Hold(t.Context(), s)
				if err != nil {
					t.Fatal(err)
				}
				holds = append(holds, h)
			}
			if newestFirst {
				slices.Reverse(holds)
			}
			c, wire := recipetest.Wired(t, m.Dial)
			opened := make(chan error)
			go func() { opened <- barrier.New(c, "b").Wait(t.Context()) }()
			for _, h := range holds {
				retry.Sleep(t.Context(), 10*time.Millisecond)
				if err := h.Release(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			if err, reads := <-opened, wire.Count("^Txn"); err != nil || reads > 3 {
				t.Errorf("newest first is %v: %d reads, %v; want at most 3", newestFirst, reads, err)
			}
		})
	}
}
