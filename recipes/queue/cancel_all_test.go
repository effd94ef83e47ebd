package queue_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func (r *rig) purges(want int) {
	r.Helper()
	n, err := r.mine.CancelAll(r.Context())
	r.is(err, nil)
	r.equal(n, want)
}

func TestCancelAllLeavesOnlyClaimsAndThePause(t *testing.T) {
	run(t, "of items in every state", func(r *rig) {
		r.inEveryState()
		r.set("q/urgent/ready/7f-0000000000000-000000000000", "another queue's")
		r.pause()
		r.purges(4)
		r.purges(0)
		r.lists(r.mine.Items(r.Context(), ""), "c1")
		r.equal(len(r.keys("q/items/"))+len(r.keys("q/urgent/")), 2)
		r.equal(len(r.keys("q/marks/time/")), 0)
		r.put("n")
		r.takes(r.join(r.other), 1, "")
	})
	run(t, "in few writes", func(r *rig) {
		for _, m := range []queue.Message{{}, {Delay: time.Hour}} {
			for range 20 {
				put(r.T, r.other, slices.Repeat([]queue.Message{m}, 20)...)
			}
		}
		r.Count("")
		r.purges(800)
		r.equal(r.Count(writing) <= 25, true)
		r.equal(len(r.keys("q/")), 0)
	})
	run(t, "if an item is claimed, or becomes ready, at the last moment", func(r *rig) {
		w := r.join(r.other)
		r.put("ab")
		r.putLater("cd")
		r.At(writing, recipetest.Before(func() {
			r.takes(w, 1, "a1")
			r.is(r.store.Revoke(r.Context(), r.keys("q/marks/time/")[0].Lease), nil)
			pass(moment)
		}))
		r.purges(3)
		r.lists(r.mine.Items(r.Context(), ""), "a1")
	})
	run(t, "after a lost response", func(r *rig) {
		r.put("ab")
		r.putLater("cd")
		r.At(writing, recipetest.LoseResponse)
		r.purges(4)
		r.equal(len(r.keys("q/")), 0)
	})
}

func TestAnInterruptedCancelAllHidesNoDueItem(t *testing.T) {
	run(t, "in a delay with many puts", func(r *rig) {
		r.putLater(strings.Repeat("a", 60))
		r.At(writing, recipetest.Before(func() {}), recipetest.Full)
		_, err := r.mine.CancelAll(r.Context())
		r.is(err, sdk.ErrNoSpace)

		writes := r.keys("q/marks/time/")[0].Version - r.keys("q/marks/withdrawn/")[0].Version
		r.equal(writes <= int64(len(r.keys("q/held/"))), true)
	})
}

func TestAnUnreadableItemIsListedAndCanceled(t *testing.T) {
	run(t, "among others", func(r *rig) {
		ids := r.put("abc")
		r.set("q/ready/"+ids[1], "?")
		r.lists(r.mine.Items(r.Context(), ""), "a0?0its key holds a value that is not a queue itemc0")
		r.cancels(ids[1:2], "ready", nil)
		r.ready("a0c0")
	})
}

func TestAPauseThatFindsNoRoomNamesTheFeatureLevel(t *testing.T) {
	run(t, "in its error", func(r *rig) {
		r.At(writing, recipetest.Full)
		err := r.mine.Pause(r.Context(), "", "")
		r.is(err, sdk.ErrNoSpace)
		r.equal(strings.Contains(err.Error(), "feature level 6"), true)
	})
}
