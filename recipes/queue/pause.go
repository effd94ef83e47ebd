package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/client/queueitem"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// A Pause says who has paused a queue (By), why (Reason) and when (Since, by that client's clock).
type Pause = queueitem.Pause

// maxAuthor limits Pause.By.
const maxAuthor = 256

// Pause stops the delivery of items until [Queue.Unpause]. Once it has returned, no item is claimed.
// Puts continue, claimed items can be settled, and consumers wait without an error. From feature
// level 6, it also works in a full store.
//
// by names the author in at most 256 bytes, and reason may have 1024. If the queue is already paused,
// they replace the earlier ones.
func (q *Queue) Pause(ctx context.Context, by, reason string) error {
	if len(by) > maxAuthor || len(reason) > maxReason {
		return q.describe(fmt.Errorf("%w: the author of a pause may have at most %d bytes, and its reason %d",
			sdk.ErrInvalid, maxAuthor, maxReason))
	}

	key := q.key(paused)
	for old := (sdk.KV{}); ; {
		p := Pause{By: by, Reason: reason, Since: cmp.Or(queueitem.DecodePause(old.Value).Since, time.Now())}
		// An existing key is written again, so that the delayed request of an earlier Unpause fails.
		r, _, err := outcome.Txn(ctx, q.client, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(key, "=", old.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(key, p.Encode())},
			Else: []sdk.Op{sdk.OpGet(key)},
		})
		if errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, sdk.ErrQuotaExceeded) {
			err = fmt.Errorf("below feature level 6, a pause needs free space: %w", err)
		}
		if err != nil || r.Succeeded {
			return q.describe(err)
		}
		old, _ = r.Results[0].Get.First()
	}
}

// Unpause ends a pause, and reports whether there was one. Waiting consumers continue at once.
func (q *Queue) Unpause(ctx context.Context) (wasPaused bool, err error) {
	r, err := q.client.Get(ctx, q.key(paused))
	kv, ok := r.First()
	if err != nil || !ok {
		return false, q.describe(err)
	}

	// If the condition fails, this pause has ended, and a later one must stay.
	_, _, err = outcome.Txn(ctx, q.client, sdk.Txn{
		If: []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpDelete(kv.Key)},
	})
	return err == nil, q.describe(err)
}

// Paused returns the queue's pause, or nil if it has none.
func (q *Queue) Paused(ctx context.Context) (*Pause, error) {
	r, err := q.client.Get(ctx, q.key(paused))
	return pauseOf(r), q.describe(err)
}

func pauseOf(r sdk.GetResult) *Pause {
	if kv, ok := r.First(); ok {
		return new(queueitem.DecodePause(kv.Value))
	}
	return nil
}

// notPaused returns a condition of every transaction that claims, offers or waits for an item.
func (q *Queue) notPaused() sdk.Cmp { return sdk.CmpCreate(q.key(paused), "=", 0) }

// readPause returns the read whose result [Consumer.notePause] needs.
func (q *Queue) readPause() sdk.Op { return sdk.OpGet(q.key(paused), sdk.WithKeysOnly()) }

// notePause records and reports whether a read has found the pause key.
func (c *Consumer) notePause(r *sdk.GetResult) bool {
	c.sawPause.Store(len(r.KVs) > 0)
	return len(r.KVs) > 0
}

// isStillPaused reports whether the queue is paused, and at which revision. It sends a request only
// if the consumer has met a pause, and then saves it a write that would fail.
func (c *Consumer) isStillPaused(ctx context.Context) (still bool, rev int64, err error) {
	if !c.sawPause.Load() {
		return false, 0, nil
	}
	r, err := c.q.client.Get(ctx, c.q.key(paused), sdk.WithKeysOnly())
	return err == nil && c.notePause(&r), r.Header.Revision, err
}

// awaitUnpause waits for the end of the pause that the consumer has met. The caller has no wait
// slot meanwhile, so it depends on no dispatcher. One goroutine watches, and the others wait for it.
func (c *Consumer) awaitUnpause(ctx context.Context) error {
	if !chanutil.Acquire(ctx, c.pauseWatcher) {
		return context.Cause(ctx)
	}
	defer func() { <-c.pauseWatcher }()

	still, rev, err := c.isStillPaused(ctx)
	if !still {
		return err
	}
	for b, err := range c.q.client.Watch(ctx, c.q.key(paused), sdk.WithRev(rev+1), sdk.WithFilterPut()) {
		if err != nil {
			return err
		}
		if len(b.Events) > 0 {
			c.sawPause.Store(false)
			return nil
		}
	}
	return context.Cause(ctx)
}
