package queue_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestItemsListsEveryState(t *testing.T) {
	run(t, "without a write", func(r *rig) {
		ctx, ids := r.Context(), r.inEveryState()
		var states []queue.State
		for e, err := range r.mine.Items(ctx, "") {
			states = append(states, must.Get(e, err).State)
			if e.State == queue.StateDelayed {
				r.equal((time.Until(e.Due)-time.Hour).Abs() <= 2*time.Second, true)
			} else {
				r.equal(e.Due.IsZero(), true)
			}
		}
		r.equal(fmt.Sprint(states), "[claimed dead ready ready delayed]")
		r.lists(r.mine.Items(ctx, ""), "c1x1!o1"+orphaned+"R0d0")
		r.lists(r.mine.Items(ctx, ids[2]), "R0d0")
		r.lists(r.mine.Items(ctx, "", queue.StateDelayed, queue.StateDead), "x1!d0")
		r.equal(r.Count(writing), 0)

		for _, err := range r.mine.Items(ctx, "", "waiting") {
			r.is(err, sdk.ErrInvalid)
		}
	})
	run(t, "once each, while they move and the store is compacted", func(r *rig) {
		var ops []sdk.Op
		var want, got []string
		for i := range 6000 {
			id, marker := fmt.Sprintf("7f-%013x-%012x", 1, i), fmt.Sprintf("time/%x", i%37)
			ops, want = append(ops, sdk.OpPut("q/held/"+marker+"/"+id, []byte(`1 0 0 "" d`))), append(want, id)
			if i < 30 {
				ops = append(ops, sdk.OpPut("q/marks/"+marker, nil))
			}
		}
		r.write(ops)

		for e, err := range r.mine.Items(r.Context(), "") {
			if got = append(got, must.Get(e, err).ID); len(got) == 1500 {
				r.remove("q/marks/time/1")
				r.join(r.other)
				r.compact()
			}
		}
		r.equal(slices.Equal(got, want), true)
		r.atMost(250, "Items")
	})
}

func TestAPermanentErrorMakesADeadLetterAtOnce(t *testing.T) {
	run(t, "even without a limit on attempts", func(r *rig) {
		r.put("ab")
		p := r.work(1, func(_ context.Context, item *queue.Item) error {
			if item.Value[0] == 'b' {
				return queue.Permanent(nil)
			}
			return fmt.Errorf("parse: %w", queue.Permanent(io.EOF))
		})
		pass(time.Minute)
		handled, reported := p.results()
		r.equal(handled, "a1b1")
		r.equal(errors.Is(reported, io.EOF), true)
		r.lists(r.other.Items(r.Context(), ""), "a1parse: EOF")
		r.lists(r.other.Dead(r.Context()), "a1parse: EOF")
	}, queue.WithMaxAttempts(0))
}
