package recipes

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/recipes/queue"
)

// heldDuring wraps the handle of a lock or leadership. Its Context method returns the context that
// lock.Do or election.Run passed to the callback.
type heldDuring struct {
	held
	ctx context.Context
}

func (h heldDuring) Context() context.Context { return h.ctx }

// leaseOfKey returns the lease in a waiter's key, NAME/LEASE-N.
func leaseOfKey(key string) int64 {
	hex, _, _ := strings.Cut(path.Base(key), "-")
	lease, err := strconv.ParseInt(hex, 16, 64)
	if err != nil {
		panic(err)
	}
	return lease
}

// call acquires and releases the worker's lock or leadership once, with lock.Do or election.Run.
// Neither function may fail because of an injected fault.
func (w *worker) call(ctx context.Context, who string, _ bool) (err error) {
	calls := 0
	use := func(ctx context.Context, h held, key string) error {
		calls++
		w.use(heldDuring{h, ctx}, who, leaseOfKey(key), true)
		return nil
	}
	if w.Recipe == "election" {
		err = election.Run(ctx, w.client, w.Line, []byte(w.Name), func(ctx context.Context, l *election.Leadership) error {
			return use(ctx, l, l.Key())
		}, election.WithTTL(w.callTTL()))
	} else {
		err = lock.Do(ctx, w.client, w.Line, func(ctx context.Context, l *lock.Lock) error {
			return use(ctx, l, l.Key())
		}, lock.WithTTL(w.callTTL()))
		if calls > 1 {
			w.violation(who, "lock.Do called its function %d times", calls)
		}
		if calls == 1 && errors.Is(err, lock.ErrNotHeld) {
			return errors.Join(errTryAgain, err)
		}
	}
	if err == nil && calls == 0 || err != nil && !isOver(ctx) {
		w.violation(who, "the %s returned %v after %d calls of its function", w.Recipe, err, calls)
	}
	return err
}

// isOver reports whether ctx has ended or is about to end. A server can notice the deadline before
// the client does.
func isOver(ctx context.Context) bool {
	deadline, ok := ctx.Deadline()
	return ctx.Err() != nil || ok && time.Until(deadline) <= 0
}

// pool adds some items to the queue. It then runs queue.Work until Work has completed the same
// number of items. Completing more would starve the other clients, because each of them adds one
// item and then waits to receive one.
func (w *worker) pool() turn {
	n := 0
	return func(ctx context.Context, who string, _ bool) error {
		q := workQueue(w.client)
		batch := make([]queue.Message, 1+rand.IntN(8))
		for i := range batch {
			n++
			batch[i].Value = fmt.Appendf(nil, "%s-%d", who, n)
		}
		called := clock()
		ids, err := q.Put(ctx, batch...)
		if err != nil {
			return err
		}
		for _, id := range ids {
			w.report(recipeEvent{Event: "put", Who: who, At: called, Item: id})
		}
		working, stop := context.WithCancel(ctx)
		defer stop()
		var left atomic.Int64
		left.Store(int64(len(ids)))
		err = queue.Work(working, q, 3, func(ctx context.Context, item *queue.Item) error {
			w.report(recipeEvent{Event: "claimed", Who: who, At: clock(), Item: item.ID})
			harness.Pause(rand.N(20 * time.Millisecond))
			switch rand.IntN(10) {
			case 0:
				panic("the handler crashed")
			case 1:
				return errors.New("the handler failed")
			}
			switch remaining := left.Add(-1); {
			case remaining < 0:
				return errors.New("another client's turn")
			case remaining == 0:
				stop() // Work must still acknowledge the current item after it is stopped
			}
			if rand.IntN(2) == 0 && item.Ack(ctx) == nil {
				w.report(recipeEvent{Event: "done", Who: who, At: clock(), Item: item.ID})
			} else { // leave it to Work to acknowledge the item
				w.report(recipeEvent{Event: "perhaps done", Who: who, At: clock(), Item: item.ID})
			}
			return nil
		},
			queue.WithSessionTTL(w.callTTL()),
			queue.WithRetryDelay(func(int) time.Duration { return 0 }),
			queue.WithErrorHandler(func(error) {}))
		if err != nil || !isOver(working) {
			w.violation(who, "queue.Work returned %v; its context: %v", err, working.Err())
		}
		if left.Load() > 0 {
			return errors.Join(err, context.DeadlineExceeded)
		}
		return err
	}
}
