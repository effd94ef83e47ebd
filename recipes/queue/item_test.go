package queue_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/queue"
	"github.com/musterhq/muster/sdk"
)

func TestAckOutcomes(t *testing.T) {
	nothing := func(*rig, *worker) {}
	returned := func(r *rig, w *worker) {
		r.revoke(w)
		<-time.After(moment)
	}
	for _, tc := range []struct {
		name      string
		fault     recipetest.Fault
		meanwhile func(*rig, *worker)
		then      []recipetest.Fault
		want      error
	}{
		{"answered", recipetest.Pass, nothing, nil, nil},
		{"answer lost", recipetest.LoseResponse, nothing, nil, nil},
		{"answer lost, repetition fails", recipetest.LoseResponse, nothing, []recipetest.Fault{recipetest.Deny}, nil},
		{"answer and lease lost", recipetest.LoseResponse, returned, nil, sdk.ErrUnknownOutcome},
		{"request lost", recipetest.LoseRequest, nothing, nil, nil},
		{"request and lease lost", recipetest.LoseRequest, returned, nil, queue.ErrNotHeld},
		{"done by another", recipetest.Busy, func(r *rig, w *worker) {
			returned(r, w)
			ack(r.T, r.takes(r.join(r.other), 1, "a2")[0])
		}, nil, queue.ErrNotHeld},
	} {
		run(t, tc.name, func(r *rig) {
			w, item := r.holding()
			r.At(acking, recipetest.After(tc.fault, func() { tc.meanwhile(r, w) }))
			r.At(acking, tc.then...)
			r.is(item.Ack(r.Context()), tc.want)
			r.is(context.Cause(item.Context()), queue.ErrSettled)
			w.Close()
			r.is(item.Ack(r.Context()), tc.want)
		})
	}
}

func TestAnItem(t *testing.T) {
	run(t, "is acked after the caller has left, and Close waits for that", func(r *rig) {
		w, item := r.holding()
		r.At(acking, recipetest.Before(func() { <-time.After(3 * time.Second) }))
		r.is(item.Ack(r.within(0)), context.DeadlineExceeded)
		w.Close()
		empty(r.T, r.other)
	})
	run(t, "blocks Ack and Close for at most five seconds", func(r *rig) {
		w, item := r.holding()
		r.At(acking, slices.Repeat([]recipetest.Fault{recipetest.Busy}, 100)...)
		began := time.Now()
		r.is(item.Ack(r.Context()), sdk.ErrUnavailable)
		pass(time.Second)
		w.Close()
		r.equal(time.Since(began).Round(time.Second), 10*time.Second)
		r.ClearFaults()
		r.ready("a0")
	})
	run(t, "isn't taken for acked when a Nack is on its way", func(r *rig) {
		_, item := r.holding()
		r.At(freeing, recipetest.After(recipetest.Pass, func() { r.is(item.Ack(r.Context()), queue.ErrNotHeld) }))
		r.is(item.Nack(r.Context(), 0, ""), nil)
	})
	run(t, "stays held while calls are denied", func(r *rig) {
		_, item := r.holding()
		r.At("Txn|Lease", slices.Repeat([]recipetest.Fault{recipetest.Deny}, 5)...)
		ctx := r.Context()
		for _, err := range []error{item.Verify(ctx), item.Extend(ctx, 1), item.Nack(ctx, 0, ""), item.Nack(ctx, 1, ""), item.Ack(ctx)} {
			r.is(err, sdk.ErrPermissionDenied)
		}
		r.is(item.Verify(ctx), queue.ErrSettled)
		ack(r.T, item)
	})
	run(t, "is delayed by another lease if the first has ended", func(r *rig) {
		w, item := r.holding()
		r.At(freeing, recipetest.LeaseGone, recipetest.LoseResponse)
		r.is(item.Nack(r.Context(), 3*time.Second, "why"), nil)
		r.is(context.Cause(item.Context()), queue.ErrSettled)
		pass(2500 * time.Millisecond)
		r.ready("")
		pass(2 * time.Second)
		r.takes(w, 1, "a2")
		w.Close()
		r.ready("a1why")
	})
	for name, opts := range map[string][]queue.Option{"no": nil, "a shorter": {queue.WithWorkTime(time.Second)}, "a longer": {queue.WithWorkTime(time.Hour)}} {
		run(t, "has the time of its last extension, with "+name+" work time", func(r *rig) {
			_, item := r.holding()
			for range 2 {
				r.is(item.Extend(r.Context(), 2*time.Second), nil)
				pass(2*time.Second - 1)
			}
			r.is(item.Verify(r.Context()), nil)
			r.At(freeing, recipetest.LoseRequest, recipetest.Deny)
			r.ready("a1time for work was over")
			r.is(item.Verify(r.Context()), queue.ErrOverdue)
		}, opts...)
	}
	run(t, "isn't extended when its time ends meanwhile", func(r *rig) {
		_, item := r.holding()
		r.At("get q/held/", recipetest.After(recipetest.Pass, func() { <-time.After(2 * time.Second) }))
		err := item.Extend(r.Context(), time.Hour)
		r.is(err, queue.ErrOverdue)
		r.is(err, queue.ErrNotHeld)
	}, queue.WithWorkTime(time.Second))
	run(t, "isn't extended when it was taken away", func(r *rig) {
		w, item := r.holding()
		r.revoke(w)
		pass(moment)
		r.is(item.Extend(r.Context(), time.Hour), queue.ErrNotHeld)
	})
	run(t, "is left alone by an earlier claim of the same consumer", func(r *rig) {
		w, old := r.holding()
		pass(time.Second)
		item := r.takes(w, 1, "a2")[0]
		r.is(old.Nack(r.Context(), 0, ""), nil)
		r.is(old.Ack(r.Context()), queue.ErrNotHeld)
		ack(r.T, item)
	}, queue.WithWorkTime(time.Second))
	for left, opts := range map[string][]queue.Option{"": nil, "a10": {queue.WithMaxAttempts(0)}} {
		run(t, fmt.Sprintf("has ten attempts unless they are without end: %t", opts != nil), func(r *rig) {
			w := r.join(r.other)
			r.put("a")
			for range 10 {
				r.is(claim(r.T, w.Consumer).Nack(r.Context(), 0, ""), nil)
			}
			r.ready(left)
		}, opts...)
	}
}
