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

func TestAClaim(t *testing.T) {
	for name, opts := range map[string][]queue.Option{"": nil, " in strict order": {queue.WithStrictOrder()}} {
		run(t, "takes one item at least and 30 at most"+name, func(r *rig) {
			w := r.join(r.mine)
			r.put(strings.Repeat("a", 70))
			for n, want := range map[int]int{0: 1, 31: 30} {
				r.takes(w, n, strings.Repeat("a1", want))
				r.ends(r.wait(w, n), strings.Repeat("a1", want), nil)
			}
		}, opts...)
		for faster, next := range []string{"B1", "c1", "d1"} {
			run(t, fmt.Sprintf("goes on behind the %d that another was faster at%s", faster+1, name), func(r *rig) {
				w, rival := r.join(r.mine), r.join(r.other)
				r.put("aBcd"[:faster+2])
				r.At(claiming, recipetest.Before(func() { r.takes(rival, faster+1, "a1B1c1"[:2*faster+2]) }))
				ack(r.T, r.takes(w, 1, next)[0])
			}, opts...)
		}
		run(t, "counts an attempt that was made since it looked"+name, func(r *rig) {
			w, rival := r.join(r.mine), r.join(r.other)
			r.put("a")
			r.At(claiming, recipetest.Before(func() { r.is(r.takes(rival, 1, "a1")[0].Nack(r.Context(), 0, ""), nil) }))
			r.takes(w, 1, "a2")
		}, opts...)
	}
	run(t, "in strict order yields to items inserted before its last one", func(r *rig) {
		w := r.join(r.mine)
		put(r.T, r.other, queue.Message{Value: []byte("a"), Priority: 2}, text("b"), text("c"), text("d"))
		r.At(claiming, recipetest.Before(r.putUrgent))
		r.takes(w, 2, "a1u1")
		r.At(claiming, recipetest.Before(func() { r.takes(w, 1, "b1") }))
		r.takes(w, 2, "c1d1")
	}, queue.WithStrictOrder())
	run(t, "caches the ready items for 10 ms", func(r *rig) {
		w := r.join(r.mine)
		r.put("abcdefghij")
		r.takes(w, 2, "a1b1")
		pass(10 * time.Millisecond)
		r.takes(w, 3, "c1d1e1")
		r.equal(r.Count(looking), 1)
		r.putUrgent()
		pass(time.Millisecond)
		r.takes(w, 1, "u1")
	})
	run(t, "caches them for 100 ms when others compete", func(r *rig) {
		w, rival := r.join(r.mine), r.join(r.other)
		r.put("abc")
		r.At(claiming, recipetest.Before(func() { r.takes(rival, 1, "a1") }))
		r.takes(w, 1, "b1")
		r.putUrgent()
		pass(100 * time.Millisecond)
		r.takes(w, 1, "c1")
	})
	run(t, "with a lost response retries until the result is known", func(r *rig) {
		w, rival := r.join(r.mine), r.join(r.other)
		r.put("aBcd")
		r.At(claiming, func(send func() error) error {
			r.takes(rival, 1, "a1")
			defer r.set("x", "")
			return recipetest.LoseResponse(send)
		})
		r.At("get q/held/", recipetest.Pass, recipetest.LoseResponse, recipetest.Deny)
		for _, item := range r.takes(w, 2, "c1B1") {
			ack(r.T, item)
		}
		r.ready("d0")
	})
	run(t, "with an unknown outcome ignores items of another call", func(r *rig) {
		w := r.join(r.mine)
		r.put("a")
		r.At(claiming, recipetest.After(recipetest.LoseRequest, func() { r.takes(w, 1, "a1") }))
		r.takes(w, 1, "")
	})
	run(t, "ignores items that another call resolved first", func(r *rig) {
		w := r.join(r.mine)
		r.put("a")
		executed := make(chan struct{})
		r.At(claiming, recipetest.After(recipetest.LoseRequest, func() { <-executed }), recipetest.After(recipetest.Pass, func() {
			close(executed)
			<-time.After(moment)
		}))
		inDoubt := r.wait(w, 1)
		r.takes(w, 1, "")
		r.ends(inDoubt, "a1", nil)
	})
	run(t, "that arrives late takes nothing", func(r *rig) {
		w, late := r.join(r.mine), make(chan func() error, 1)
		r.put("abc")
		r.At(claiming, recipetest.Hold(late))
		r.takes(w, 1, "a1")
		r.is((<-late)(), nil)
		r.ready("b0c0")
	})
	run(t, "that is canceled releases its items", func(r *rig) {
		w := r.join(r.mine)
		r.put("ab")
		r.At(claiming, recipetest.LoseResponse)
		r.At("get q/held/", recipetest.Before(func() { <-time.After(moment) }))
		_, err := w.TryClaim(r.within(moment/2), 2)
		r.is(err, context.DeadlineExceeded)
		r.ready("a0b0")
	})
	run(t, "ends with its context while members are busy", func(r *rig) {
		w := r.join(r.mine)
		r.At(looking, recipetest.Busy)
		call := r.wait(w, 1)
		call.giveUp()
		r.ends(call, "", context.Canceled)
		r.At(looking, recipetest.Busy)
		r.put("a")
		_, err := w.TryClaim(r.Context(), 1)
		r.is(err, sdk.ErrTooManyRequests)
	})
	run(t, "outlasts busy members, but not a denial", func(r *rig) {
		w := r.join(r.mine)
		r.put("a")
		for _, call := range []string{looking, claiming} {
			r.At(call, recipetest.Busy, recipetest.Busy, recipetest.Deny)
			_, err := w.TryClaim(r.Context(), 1)
			r.is(err, sdk.ErrTooManyRequests)
			r.ends(r.wait(w, 1), "", sdk.ErrPermissionDenied)
		}
	})
	for _, there := range []string{"", "a"} {
		run(t, fmt.Sprintf("needs the consumer's key, with %d items there", len(there)), func(r *rig) {
			w := r.join(r.mine)
			r.put(there)
			r.remove("q/marks/")
			_, err := w.Claim(r.within(moment))
			r.equal(strings.Contains(fmt.Sprint(err), "join the queue again"), true)
			r.is(w.session.Err(), nil)
			r.revoke(w)
			r.ends(r.wait(w, 1), "", sdk.ErrSessionLost)
			r.equal(len(r.keys("q/ready/")), len(there))
		})
	}
}
