package queue_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

const orphaned = "its consumer's session ended"

func TestDispatcher(t *testing.T) {
	// Each event happens while the dispatcher's assignment of "a" is in flight.
	for _, tc := range []struct {
		name      string
		meanwhile func(*rig, *worker)
		ready     string
		seats     int
	}{
		{"that another has taken", func(r *rig, w *worker) { r.takes(w, 1, "a1") }, "", 1},
		{"to a slot that was given up", func(r *rig, _ *worker) { r.remove("q/waiting/") }, "a0", 0},
		{"to a consumer without a key", func(r *rig, _ *worker) { r.remove("q/marks/") }, "a0", 0},
		{"out of strict order", func(r *rig, _ *worker) { r.putUrgent() }, "a0", 0},
	} {
		run(t, "hands nothing over "+tc.name, func(r *rig) {
			r.join(r.mine)
			w := r.join(r.other)
			r.wait(w, 1)
			r.At(handing, recipetest.Before(func() { tc.meanwhile(r, w) }))
			r.put("a")
			r.ready(tc.ready)
			r.equal(len(r.keys("q/waiting/")), tc.seats)
		}, queue.WithStrictOrder())
	}
	for calls, opts := range map[int][]queue.Option{1: nil, 3: {queue.WithStrictOrder()}} {
		run(t, fmt.Sprintf("assigns two items in %d calls, and reads only when necessary", calls), func(r *rig) {
			r.join(r.mine)
			w := r.join(r.other)
			r.Count("")
			r.wait(w, 1)
			r.wait(w, 1)
			r.put("abc")
			r.ready("c0")
			r.put("d")
			r.ready("c0d0")
			r.equal(r.Count("Txn"), calls)
		}, opts...)
	}
	run(t, "serves waiters in no fixed order", func(r *rig) {
		r.join(r.other)
		ws, served := []*worker{r.join(r.other), r.join(r.other)}, map[int]bool{}
		calls := []*waiter{r.wait(ws[0], 1), r.wait(ws[1], 1)}
		for n := 0; n < 50 && len(served) < 2; n++ {
			r.put("a")
			i := 0
			select {
			case <-calls[0].done:
			case <-calls[1].done:
				i = 1
			case <-time.After(moment):
				r.Fatal("no waiter was served")
			}
			served[i], calls[i] = true, r.wait(ws[i], 1)
		}
		r.equal(len(served), 2)
	})
	for _, compacted := range []bool{false, true} {
		run(t, fmt.Sprintf("catches up with all that it missed, compacted %t", compacted), func(r *rig) {
			hear := r.BlockWatches()
			r.join(r.mine)
			w := r.join(r.other)
			call := r.wait(w, 1)
			r.put("a")
			r.join(r.other)
			if compacted {
				r.compact()
			}
			hear()
			r.ends(call, "a1", nil)
		})
	}
	for _, call := range []string{"Range q/held/", "get q/waiting/"} {
		run(t, "sees a mark go that stood before its last "+call, func(r *rig) {
			r.stallDispatcher()
			r.join(r.mine)
			w := r.join(r.other)
			r.put("a")
			r.takes(w, 1, "a1")
			r.At("get q/held/", recipetest.Pass)
			r.At(call, recipetest.Before(func() { r.revoke(w) }))
			r.remove("q/keepers/stopped")
			r.ready("a1" + orphaned)
		})
	}
	run(t, "continues after failures", func(r *rig) {
		r.join(r.mine)
		dies, w := r.join(r.other), r.join(r.other)
		r.put("a")
		r.takes(dies, 1, "a1")
		call := r.wait(w, 1)
		r.At(freeing, recipetest.LoseRequest, recipetest.Busy)
		r.At("Range q/held/", recipetest.Busy)
		r.At(handing, recipetest.LoseRequest)
		keeper := r.keys("q/keepers/")
		r.revoke(dies)
		r.ends(call, "a2", nil)
		dies.Close()
		r.equal(len(r.keys("q/keepers/")), len(keeper)-1)
	})
	run(t, "does not lose a failure among concurrent events", func(r *rig) {
		hear := r.BlockWatches()
		r.join(r.mine)
		w, idle := r.join(r.other), r.join(r.other)
		r.put("a")
		r.takes(w, 1, "a1")
		r.revoke(w)
		r.revoke(idle)
		r.At(freeing, recipetest.Busy)
		hear()
		r.ready("a1" + orphaned)
	})
	run(t, "resigns when it is denied, and campaigns again", func(r *rig) {
		r.At("Watch", recipetest.Deny)
		r.join(r.mine)
		r.equal(len(r.keys("q/keepers/")), 0)
		pass(time.Second)
		r.equal(len(r.keys("q/keepers/")), 1)
	})
	run(t, "does not requeue an item that was acked meanwhile", func(r *rig) {
		r.join(r.mine)
		w := r.join(r.other)
		r.put("ab")
		items := r.takes(w, 2, "a1b1")
		r.At(freeing, recipetest.Before(func() { ack(r.T, items[0]) }))
		r.revoke(w)
		r.ready("b1" + orphaned)
	})
	run(t, "is replaced by a caller of TryClaim", func(r *rig) {
		r.stallDispatcher()
		w, held := r.holding()
		put(r.T, r.other, queue.Message{Delay: time.Hour})
		dead := []*worker{r.join(r.other), r.join(r.other)}
		r.put(strings.Repeat("b", 32))
		for i, n := range []int{30, 1, 1} {
			r.takes(dead[i/2], n, strings.Repeat("b1", n))
		}
		r.revoke(dead[0])
		r.revoke(dead[1])
		r.At("get q/held/", recipetest.Deny)
		_, err := w.TryClaim(r.Context(), 1)
		r.is(err, sdk.ErrPermissionDenied)
		r.takes(w, 1, "b2")
		r.ready(strings.Repeat("b1"+orphaned, 31))
		ack(r.T, held)
	})
}

func TestDispatcherKeepsOrderBeyondItsCache(t *testing.T) {
	run(t, "more items than slots, then more slots than items", func(r *rig) {
		w := r.join(r.other)
		first := r.wait(w, 1)
		r.put(strings.Repeat("a", 200) + "b")
		r.ends(first, "a1", nil)
		r.putUrgent()
		pass(moment)
		r.ends(r.wait(w, 1), "u1", nil)
		var calls []*waiter
		for range 400 {
			calls = append(calls, r.wait(w, 1))
		}
		r.put(strings.Repeat("c", 200))
		pass(moment)
		for _, call := range calls {
			select {
			case <-call.done:
			default:
				r.Fatal("a waiter has no item")
			}
		}
		r.ready("")
	})
}

func TestIdleConsumersAddNoWorkForEachItem(t *testing.T) {
	run(t, "the busy consumer gets the next item", func(r *rig) {
		const consumers, items = 150, 30
		served := make(chan int, items)
		for i := range consumers {
			w := r.join(r.other)
			go func() {
				for {
					if _, err := w.Claim(r.Context()); err != nil {
						return
					}
					served <- i
				}
			}()
		}
		woken := map[int]bool{}
		for range items {
			pass(10 * time.Millisecond)
			r.put("a")
			woken[<-served] = true
		}
		r.equal(len(woken), 1)
	})
}
