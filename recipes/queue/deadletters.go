package queue

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// An Entry describes an item without claiming it.
type Entry struct {
	ID       string
	Value    []byte
	Attempts int       // number of delivery attempts so far
	Put      time.Time // when the item was put, by the producer's clock
	Reason   string    // the reason of the last failure
}

// Peek yields the ready items in delivery order, without claiming them. It ends after the first
// error.
func (q *Queue) Peek(ctx context.Context) iter.Seq2[Entry, error] { return q.list(ctx, ready, "") }

// Dead yields the dead letters. It ends after the first error.
func (q *Queue) Dead(ctx context.Context) iter.Seq2[Entry, error] { return q.list(ctx, dead, "") }

// DeadAfter is like Dead, but yields only the dead letters whose ID sorts after id. Dead letters
// are yielded in the order of their IDs, so DeadAfter continues a listing that stopped at id.
func (q *Queue) DeadAfter(ctx context.Context, id string) iter.Seq2[Entry, error] {
	return q.list(ctx, dead, id)
}

// list yields the items under the given prefix (ready/ or dead/), including items that the
// dispatcher has yet to move there.
// It skips the IDs that do not sort after the given ID.
func (q *Queue) list(ctx context.Context, place, after string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		var orphans []sdk.KV
		for from, first := q.key(place, after, "\x00"), true; ; first = false {
			r, err := q.client.Get(ctx, from, sdk.WithRange(sdk.PrefixEnd(q.key(place))), sdk.WithLimit(batchLen))
			if err == nil && first {
				orphans, err = q.pendingFor(ctx, place, r.Header.Revision)
				orphans = slices.DeleteFunc(orphans, func(kv sdk.KV) bool { return kv.Key < from })
			}
			if err != nil {
				yield(Entry{}, q.describe(err))
				return
			}
			n := len(orphans)
			if r.More {
				from = r.KVs[len(r.KVs)-1].Key + "\x00"
				n, _ = slices.BinarySearchFunc(orphans, sdk.KV{Key: from}, byKey)
			}
			page := slices.Concat(r.KVs, orphans[:n])
			orphans = orphans[n:]
			slices.SortFunc(page, byKey)
			for _, kv := range slices.CompactFunc(page, func(a, b sdk.KV) bool { return a.Key == b.Key }) {
				e, ok, err := q.entry(ctx, kv)
				if !ok && err == nil {
					continue // the item was acknowledged in the meantime
				}
				if !yield(e, err) || err != nil {
					return
				}
			}
			if !r.More {
				return
			}
		}
	}
}

func byKey(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) }

// pendingFor returns the keys that are due to be moved to the given prefix, but that the dispatcher
// had not moved as of revision rev. The keys are sorted.
func (q *Queue) pendingFor(ctx context.Context, place string, rev int64) (kvs []sdk.KV, err error) {
	err = q.eachOrphan(ctx, rev, func(kv sdk.KV, next string, s state) {
		if next == place {
			kvs = append(kvs, sdk.KV{Key: q.key(place, base(kv.Key)), Value: s.encode()})
		}
	})
	slices.SortFunc(kvs, byKey)
	return kvs, err
}

func (q *Queue) entry(ctx context.Context, place sdk.KV) (Entry, bool, error) {
	s, err := decode(place)
	if err != nil {
		return Entry{}, false, err
	}
	e := Entry{ID: base(place.Key), Value: s.value, Attempts: s.attempts, Put: s.put, Reason: s.reason}
	if !s.external {
		return e, true, nil
	}
	r, err := q.client.Get(ctx, q.key(items, e.ID))
	if err != nil {
		return Entry{}, false, q.describe(err)
	}
	kv, ok := r.First()
	e.Value = kv.Value
	return e, ok, nil
}

// Replay requeues the dead letters with the given IDs, or all if none is given, and resets their
// attempts. It ignores unknown IDs and returns the number of items requeued, even with an error.
func (q *Queue) Replay(ctx context.Context, ids ...string) (int, error) {
	return q.removeDead(ctx, ids, func(id string, s state) sdk.Op {
		if simbug.On(simbug.ReplayedWorn) {
			return sdk.OpPut(q.key(ready, id), s.encode())
		}
		s.attempts = 0
		return sdk.OpPut(q.key(ready, id), s.encode())
	})
}

// Drop deletes the dead letters with the given IDs, or all if none is given. It ignores unknown IDs
// and returns the number of items deleted, even with an error.
func (q *Queue) Drop(ctx context.Context, ids ...string) (int, error) {
	return q.removeDead(ctx, ids, func(id string, _ state) sdk.Op { return sdk.OpDelete(q.key(items, id)) })
}

// removeDead deletes keys under dead/. Each deletion shares a transaction with the operation that
// the callback returns for the item.
func (q *Queue) removeDead(ctx context.Context, ids []string, then func(string, state) sdk.Op) (n int, err error) {
	// Some dead letters may still be under held/, so move them first.
	if _, err := q.requeueOrphans(ctx, q.knowsLimit); err != nil {
		return 0, q.describe(err)
	}
	if len(ids) == 0 {
		for e, err := range q.Dead(ctx) {
			if err != nil {
				return 0, err
			}
			ids = append(ids, e.ID)
		}
	}
	for _, id := range ids {
		key := q.key(dead, id)
		r, err := q.client.Get(ctx, key)
		if err != nil {
			return n, q.describe(err)
		}
		kv, ok := r.First()
		if !ok {
			continue
		}
		s, err := decode(kv)
		if err != nil {
			return n, err
		}
		t := sdk.Txn{If: []sdk.Cmp{sdk.CmpMod(key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpDelete(key), then(id, s)}}
		done, doubt, err := outcome.Txn(ctx, q.client, t)
		if err != nil {
			return n, q.describe(err)
		}
		if done.Succeeded || doubt {
			n++
		}
	}
	return n, nil
}
