package queue_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestAWaiter(t *testing.T) {
	// The function "kept" runs a test with two workers. The worker under test connects through the
	// proxy, and the other worker is the dispatcher.
	kept := func(name string, test func(*rig, *worker)) {
		run(t, name, func(r *rig) {
			r.compact()
			r.join(r.other)
			test(r, r.join(r.mine))
			pass(moment)
			r.equal(len(r.keys("q/waiting/")), 0)
		})
	}
	kept("claims more items after an assignment", func(r *rig, w *worker) {
		call := r.wait(w, 2)
		r.At("Range q/items/", recipetest.Busy)
		r.put("Abc")
		r.ends(call, "A1b1", nil)
		r.ready("c0")
	})
	kept("has its own slot, and shares one watch", func(r *rig, w *worker) {
		var calls []*waiter
		for range 35 {
			calls = append(calls, r.wait(w, 1))
		}
		r.put(strings.Repeat("a", 36))
		for _, call := range calls {
			r.ends(call, "a1", nil)
			ack(r.T, call.items[0])
		}
		r.equal(r.Count("(Watch|Range) q/held/"), 1)
		r.ready("a0")
	})
	kept("competes only after it has found items and no other waiter", func(r *rig, w *worker) {
		call := r.wait(w, 1)
		r.put("abc")
		r.ends(call, "a1", nil)
		r.ends(r.wait(w, 1), "b1", nil)
		r.equal(r.Count(claiming), 0)
		r.ends(r.wait(w, 1), "c1", nil)
		r.equal(r.Count(sitting), 0)
	})
	kept("releases an item whose value it may not read", func(r *rig, w *worker) {
		call := r.wait(w, 1)
		r.At("Range q/items/", recipetest.Deny)
		r.put("A")
		r.ends(call, "", sdk.ErrPermissionDenied)
		r.ready("A0")
	})
	kept("fails if it may not create a slot", func(r *rig, w *worker) {
		r.At(sitting, recipetest.Deny)
		r.ends(r.wait(w, 1), "", sdk.ErrPermissionDenied)
	})
	kept("that gives up deletes its slot", func(r *rig, w *worker) {
		r.At("del q/waiting/", recipetest.Deny)
		r.wait(w, 1).giveUp()
	})
	kept("that has given up releases later assignments", func(r *rig, w *worker) {
		hear := r.BlockWatches()
		call := r.wait(w, 1)
		r.put("a")
		r.ready("")
		call.giveUp()
		r.ends(call, "", context.Canceled)
		r.At(freeing, recipetest.LoseRequest, recipetest.Deny)
		hear()
		r.ready("a0")
	})
	for _, handed := range []string{"", "a"} {
		kept(fmt.Sprintf("that gives up while it sits down keeps none of %d items", len(handed)), func(r *rig, w *worker) {
			r.At(sitting, recipetest.After(recipetest.Pass, func() {
				r.put(handed)
				<-time.After(moment)
			}))
			_, err := w.Claim(r.within(moment / 2))
			r.is(err, context.DeadlineExceeded)
			r.ready(strings.Repeat("a0", len(handed)))
		})
	}
	kept("finds assignments from before a compaction and keeps earlier ones", func(r *rig, w *worker) {
		var held []*queue.Item
		for _, compacted := range []bool{false, true, true, false} {
			calls := []*waiter{r.wait(w, 1), r.wait(w, 1)}
			pass(2 * time.Second)
			hear := r.BlockWatches()
			for range calls {
				pass(moment)
				r.put("a")
			}
			pass(moment)
			if compacted {
				r.compact()
				r.At("Range q/held/", recipetest.Busy)
			}
			hear()
			for _, call := range calls {
				r.ends(call, "a1", nil)
				held = append(held, call.items...)
			}
		}
		for _, item := range held {
			ack(r.T, item)
		}
	})
	kept("fails if it may not watch, and the next waiter resumes the watch", func(r *rig, w *worker) {
		first := r.wait(w, 1)
		r.put("a")
		r.ends(first, "a1", nil)
		calls := []*waiter{r.wait(w, 1), r.wait(w, 1)}
		r.At("Watch", recipetest.After(recipetest.Deny, func() {
			r.put("b")
			<-time.After(moment / 2)
		}))
		r.BlockWatches()()
		for _, call := range calls {
			r.ends(call, "", sdk.ErrPermissionDenied)
		}
		r.equal(len(r.keys("q/waiting/")), 0)
		// This put only makes the queue see a later revision.
		put(r.T, r.mine, queue.Message{Delay: time.Hour})
		r.ends(r.wait(w, 1), "b1", nil)
		ack(r.T, first.items[0])
	})
	kept("ends with its consumer", func(r *rig, w *worker) {
		call := r.wait(w, 1)
		w.Close()
		r.ends(call, "", queue.ErrClosed)
	})
	kept("ends with its session", func(r *rig, w *worker) {
		call := r.wait(w, 1)
		r.is(w.session.Close(r.Context()), nil)
		r.ends(call, "", sdk.ErrSessionClosed)
	})
	run(t, "dispatches items that a stalled dispatcher leaves for a second", func(r *rig) {
		r.stallDispatcher()
		w := r.join(r.mine)
		first := r.wait(w, 1)
		r.put("aab")
		r.At(handing, recipetest.Busy)
		second := r.wait(w, 1)
		pass(time.Second)
		r.ready("a0a0b0")
		pass(moment)
		r.ends(first, "a1", nil)
		r.ends(second, "a1", nil)
		// Having seen another waiter, the worker waits instead of claiming the ready item.
		r.wait(w, 1)
		r.ready("b0")
	})
}
