package queue_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/recipes/queue"
)

func TestWorkContinuesAfterARestoreToLowerRevisions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		q, backup := queue.New(m.Client(t), "q"), m.View()
		ctx, stop := context.WithTimeout(t.Context(), 5*time.Minute)
		defer stop()
		for range 50 {
			put(t, q, text("old"))
		}
		done := make(chan error)
		go func() {
			done <- queue.Work(ctx, q, 1, func(_ context.Context, item *queue.Item) error {
				if string(item.Value) == "new" {
					stop()
				}
				return nil
			}, queue.WithErrorHandler(func(error) {}))
		}()
		pass(time.Second)
		m.Replace(t, backup, restore.Options{})
		pass(time.Minute)
		put(t, q, text("new"))
		if err := <-done; err != nil || is("the end", ctx.Err(), context.Canceled) != nil {
			t.Errorf("the new item was not handled: %v, %v", err, ctx.Err())
		}
	})
}

func TestWithoutDispatcher(t *testing.T) {
	run(t, "a new consumer gets a due item before the backlog", func(r *rig) {
		r.stallDispatcher()
		put(r.T, r.other, queue.Message{Value: []byte("u"), Priority: 1, Delay: 2 * time.Second})
		r.put("ab")
		pass(5 * time.Second)
		r.takes(r.join(r.mine), 1, "u1")
	})
	run(t, "an expired last attempt takes no room", func(r *rig) {
		r.stallDispatcher()
		w, _ := r.holding()
		r.revoke(w)
		r.put("b")
	}, queue.WithMaxAttempts(1), queue.WithMaxDepth(1))
}

func TestDispatcherHalvesOversizedBatch(t *testing.T) {
	run(t, "thirty items", func(r *rig) {
		r.join(r.mine)
		w := r.join(r.other)
		for range 30 {
			r.wait(w, 1)
		}
		r.At(handing, func(func() error) error { return rpctypes.ErrGRPCTooManyOps })
		r.put(strings.Repeat("a", 30))
		r.ready("")
		r.equal(r.Count(handing), 3)
	})
}

// The lease markers that early releases stored have no attempt limit.
func TestAStoredClaimWithoutALimitIsDeliveredAgain(t *testing.T) {
	const id = "7f-0000000000001-000000000000"
	run(t, "although it is over the default limit", func(r *rig) {
		r.set("q/items/"+id, "")
		r.set("q/held/work/1-2/"+id, `1 11 0 "" a`)
		s, err := r.other.Stats(r.Context())
		r.is(err, nil)
		r.equal([3]int64{s.Ready, s.Working, s.Dead}, [3]int64{1, 0, 0})

		_, err = r.other.Put(r.within(time.Minute), text("b"))
		r.is(err, queue.ErrFull)
		r.takes(r.join(r.mine), 1, "a12")
	}, queue.WithMaxDepth(1))
}
