package topic_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/topic"
	"github.com/musterhq/muster/sdk"
)

const (
	submitting = "put t/inbox/"
	sequencing = "del t/inbox/"
	finishing  = "del t/receipts/"
)

// abandon puts an entry in the inbox, as if its publisher had died.
func (r *rig) abandon(value string) {
	l, err := r.store.Grant(r.Context(), time.Minute)
	r.is(err, nil)
	_, err = r.store.Put(r.Context(), "t/inbox/-dead", []byte(value), sdk.WithLease(l.ID))
	r.is(err, nil)
}

func (r *rig) count(prefix string) int64 {
	res, err := r.store.Get(r.Context(), prefix, sdk.WithPrefix(), sdk.WithCountOnly())
	r.is(err, nil)
	return res.Count
}

func TestCompetingPublishersGetTheNumbersOfTheirMessages(t *testing.T) {
	for _, kept := range []int64{0, 3} {
		run(t, fmt.Sprint("keeping ", kept), func(r *rig) {
			// Leave an unreadable entry in the inbox. It stays there, which forces all publishers
			// to go through the inbox.
			r.abandon("unreadable")
			var publishers sync.WaitGroup
			want := make([]string, 100)
			for p := range 20 {
				to := topic.New(r.store, "t", topic.WithMaxCount(kept))
				publishers.Go(func() {
					for n := range 5 {
						value := fmt.Sprint(p, "/", n)
						want[publish(r.T, to, value)-1] = value
					}
				})
			}
			publishers.Wait()
			all, _ := r.collect(topic.FromRevision(1))
			r.equal(slices.EqualFunc(all, want, func(m topic.Message, v string) bool { return string(m.Value) == v }), true)
			r.equal(r.count("t/inbox/")+r.count("t/receipts/")-r.count("t/receipts/-dead"), int64(1))
			if kept > 0 {
				r.equal(r.count("t/log/"), kept)
			}
		})
	}
}

func TestAPublicationInTheInbox(t *testing.T) {
	const x = `{"version":1,"values":["eA=="]}`
	for name, fault := range map[string]recipetest.Fault{"request": recipetest.LoseRequest, "answer": recipetest.LoseResponse} {
		for _, call := range []string{submitting, sequencing, finishing} {
			run(t, fmt.Sprintf("is published once if the %s of %s is lost", name, call), func(r *rig) {
				r.abandon(x)
				r.At(call, fault)
				r.equal(publish(r.T, r.mine, "a", "b"), int64(3))
				r.expect(topic.FromOldest(), "1:x 2:a 3:b")
				pass(time.Minute)
				r.equal(r.count("t/"), int64(4))
			})
		}
	}
	run(t, "is not published again by a late request", func(r *rig) {
		r.abandon(x)
		late := make(chan func() error, 1)
		r.At(submitting, recipetest.Hold(late))
		publish(r.T, r.mine, "a")
		r.equal((<-late)() != nil, true)
		r.publish("b")
		r.expect(topic.FromOldest(), "1:x 2:a 3:b")
	})
	run(t, "is withdrawn when its caller gives up", func(r *rig) {
		r.abandon(x)
		ctx, cancel := context.WithTimeout(r.Context(), time.Millisecond)
		defer cancel()
		_, err := r.mine.Publish(ctx, []byte("a"))
		r.is(err, context.DeadlineExceeded)
		r.equal(r.count("t/"), int64(1))
	})
	run(t, "is not held up by one whose messages have expired", func(r *rig) {
		r.abandon(`{"version":1,"values":["eA=="],"lease":7}`)
		r.equal(publish(r.T, r.mine, "a"), int64(1))
	})
	run(t, "fails with a permanent error", func(r *rig) {
		r.abandon(x)
		r.At(sequencing, recipetest.Deny)
		_, err := r.mine.Publish(r.Context(), []byte("a"))
		r.is(err, sdk.ErrPermissionDenied)
		r.equal(r.count("t/"), int64(1))
	})
}

func TestCanceledPublisherPassesItsTurnOn(t *testing.T) {
	run(t, "at once", func(r *rig) {
		r.abandon("unreadable")
		r.At("Txn", recipetest.After(recipetest.Pass, func() { r.remove("t/inbox/") }))
		r.At(sequencing, delayed(recipetest.LoseRequest))
		first := begin(r.Context(), r.mine, "a")
		synctest.Wait()
		second, began := begin(r.Context(), r.other, "b"), time.Now()
		synctest.Wait()
		r.equal(r.count("t/inbox/"), int64(2))

		first.cancel()
		r.equal(results(first, second), "canceled 1")
		r.equal(time.Since(began), time.Duration(0))
		pass(time.Second)
	})
}

func TestSubscribeWaitsUntilItCanReadItsCursor(t *testing.T) {
	run(t, "members are busy", func(r *rig) {
		r.publish("a")
		r.At("Range t/cursors/", recipetest.Busy, recipetest.Busy)
		r.At("Range t/tail", recipetest.Busy)
		r.expect(topic.FromCursor("c"), "1:a")
	})
}

func TestPublishAdaptsToAMembersLimits(t *testing.T) {
	refuse := func(func() error) error { return rpctypes.ErrGRPCTooManyOps }
	for call, want := range map[string]int64{sequencing: 2, submitting: 1} {
		run(t, call, func(r *rig) {
			r.abandon(`{"version":1,"values":["eA=="]}`)
			r.At(call, refuse)
			r.equal(publish(r.T, r.mine, "a"), want)
		})
	}
}
