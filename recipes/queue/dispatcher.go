package queue

import (
	"context"
	"errors"
	"maps"
	"strings"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/sdk"
)

// runDispatcher requeues items whose lease marker was deleted and assigns ready items to waiting
// consumers. It always returns an error, which is ErrRemoved if the caller's own marker is deleted.
func (q *Queue) runDispatcher(ctx context.Context, own string) error {
	rev, err := q.requeueOrphans(ctx, anyMarker)
	if err != nil {
		return err
	}
	d := &dispatcher{Queue: q}
	if err := d.dispatch(ctx); err != nil {
		return err
	}
	// This key range covers the prefixes "marks/", "present/", "ready/" and "waiting/".
	for b, err := range q.client.Watch(ctx, q.key(marks), sdk.WithRange(sdk.PrefixEnd(q.key(waiting))), sdk.WithRev(rev+1)) {
		if err != nil {
			return err
		}
		for _, e := range b.Events {
			switch key := e.KV.Key[len(q.prefix):]; {
			case strings.HasPrefix(key, ready), strings.HasPrefix(key, waiting):
				d.recordEvent(e)
			case e.Type == sdk.Put:
			case key == marks+own:
				return ErrRemoved
			case strings.HasPrefix(key, marks):
				err = errors.Join(err, q.requeueMarker(ctx, key[len(marks):]))
			case strings.HasPrefix(key, present):
				err = errors.Join(err, q.withdrawOffers(ctx, key[len(present):]))
			}
		}
		if err == nil {
			err = d.dispatchKnown(ctx)
		}
		if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// requeueOrphans scans the keys under "held/" and requeues the items whose lease marker no longer
// exists. It considers only the markers for which the callback returns true. On success, it has
// handled every such marker that was deleted before the returned revision.
func (q *Queue) requeueOrphans(ctx context.Context, selected func(marker string) bool) (rev int64, err error) {
	all := q.key(held)
	for from := all; ; {
		r, err := q.client.Get(ctx, from, sdk.WithRange(sdk.PrefixEnd(all)), sdk.WithLimit(1), sdk.WithKeysOnly())
		if err != nil {
			return 0, err
		}
		if rev == 0 {
			rev = r.Header.Revision
		}
		kv, ok := r.First()
		if !ok {
			return rev, nil
		}
		from = sdk.PrefixEnd(dir(kv.Key))
		marker := q.markerOf(kv.Key)
		if !selected(marker) {
			continue
		}
		if err = q.requeueMarker(ctx, marker); err == nil && kv.Key < sdk.PrefixEnd(q.offers(marker)) {
			err = q.withdrawOffers(ctx, marker)
		}
		if err != nil {
			return 0, err
		}
	}
}

// returnOrphans requeues the items that had no owner at revision rev, and reports whether there
// were any. It considers only items whose owner's lease marker is accepted by the callback. After
// an error it returns false and leaves the remaining items to the dispatcher.
func (q *Queue) returnOrphans(ctx context.Context, rev int64, selected func(marker string) bool) bool {
	owners := map[string]bool{}
	if q.eachOrphan(ctx, rev, func(kv sdk.KV, _ string, _ state) { owners[q.markerOf(kv.Key)] = true }) != nil {
		return false
	}
	maps.DeleteFunc(owners, func(marker string, _ bool) bool { return !selected(marker) })
	for marker := range owners {
		if q.requeueMarker(ctx, marker) != nil || q.withdrawOffers(ctx, marker) != nil {
			return false
		}
	}
	return len(owners) > 0
}

// requeueMarker requeues the items held under a lease marker if the marker no longer exists. Once a
// marker is deleted, no more items can be claimed under it.
func (q *Queue) requeueMarker(ctx context.Context, marker string) error {
	return q.reclaim(ctx, q.key(held, marker, "/"), q.key(marks, marker))
}

// withdrawOffers requeues the items that were offered to a consumer. It does so only if the
// consumer's key under the prefix "present/" no longer exists.
func (q *Queue) withdrawOffers(ctx context.Context, marker string) error {
	return q.reclaim(ctx, q.offers(marker), q.key(present, marker))
}

// reclaim requeues the held items under prefix, provided that the given owner key does not exist.
func (q *Queue) reclaim(ctx context.Context, prefix, owner string) error {
	gone := sdk.CmpCreate(owner, "=", 0)
	for {
		r, err := q.client.Txn(ctx, sdk.Txn{
			If: []sdk.Cmp{gone}, Then: []sdk.Op{sdk.OpGet(prefix, sdk.WithPrefix(), sdk.WithLimit(batchLen))},
		})
		if err != nil || !r.Succeeded || len(r.Results[0].Get.KVs) == 0 {
			return err
		}
		t := sdk.Txn{If: []sdk.Cmp{gone}}
		for _, kv := range r.Results[0].Get.KVs {
			place, s, err := q.orphaned(kv)
			if err != nil {
				return err
			}
			t.Then = append(t.Then, sdk.OpTxn(sdk.Txn{
				If:   []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)},
				Then: []sdk.Op{sdk.OpDelete(kv.Key), sdk.OpPut(q.key(place, base(kv.Key)), s.encode())},
			}))
		}
		// If the response to this transaction is lost, the next read of the keys shows whether it
		// was applied.
		if _, err := q.client.Txn(ctx, t); err != nil {
			return err
		}
	}
}

// orphaned decides what happens to a held item whose owner is gone. It returns the key prefix to
// move the item to, and the item's new state.
func (q *Queue) orphaned(kv sdk.KV) (place string, s state, err error) {
	s, err = decode(kv)
	marker := q.markerOf(kv.Key)
	switch {
	case err != nil || !strings.HasPrefix(marker, working):
		return ready, s, err
	// The item was only offered and never delivered, so do not count the attempt.
	case strings.HasPrefix(kv.Key, q.offers(marker)):
		s.attempts--
		return ready, s, nil
	}
	s.reason = "its consumer's session ended"
	if simbug.On(simbug.NeverDead) {
		return ready, s, nil
	}
	return nextPlace(s, q.limitOf(marker)), s, nil
}
