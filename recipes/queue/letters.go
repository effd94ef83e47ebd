package queue

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Entry is an item as one sees it without claiming it.
type Entry struct {
	ID       string
	Value    []byte
	Attempts int       // so far
	Put      time.Time // by its producer's clock
	Reason   string    // why it was last given back
}

// Peek yields the items that can be claimed, in the order of service.
func (q *Queue) Peek(ctx context.Context) iter.Seq2[Entry, error] { return q.list(ctx, ready) }

// Dead yields the dead letters.
func (q *Queue) Dead(ctx context.Context) iter.Seq2[Entry, error] { return q.list(ctx, dead) }

// list yields the items of a place, including those that a keeper has yet to move there.
func (q *Queue) list(ctx context.Context, place string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		var orphans []sdk.KV
		for from, first := q.at(place), true; ; first = false {
			r, err := q.client.Get(ctx, from, sdk.WithRange(sdk.PrefixEnd(q.at(place))), sdk.WithLimit(batchLen))
			if err == nil && first {
				orphans, err = q.boundFor(ctx, place, r.Header.Revision)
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
					continue // done meanwhile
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

// boundFor returns the keys that a keeper would add to a place at revision rev, in order.
func (q *Queue) boundFor(ctx context.Context, place string, rev int64) (kvs []sdk.KV, err error) {
	err = q.eachOrphan(ctx, rev, func(kv sdk.KV, next string, s state) {
		if next == place {
			kvs = append(kvs, sdk.KV{Key: q.at(place, base(kv.Key)), Value: s.encode()})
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
	if !s.far {
		return e, true, nil
	}
	r, err := q.client.Get(ctx, q.at(items, e.ID))
	if err != nil {
		return Entry{}, false, q.describe(err)
	}
	kv, ok := r.First()
	e.Value = kv.Value
	return e, ok, nil
}

// Replay has dead letters claimed again, with all their attempts before them: those with the given IDs, or all. It returns
// how many there were.
func (q *Queue) Replay(ctx context.Context, ids ...string) (int, error) {
	return q.bury(ctx, ids, func(id string, s state) sdk.Op {
		if simbug.On(simbug.ReplayedWorn) {
			return sdk.OpPut(q.at(ready, id), s.encode())
		}
		s.attempts = 0
		return sdk.OpPut(q.at(ready, id), s.encode())
	})
}

// Drop deletes dead letters: those with the given IDs, or all. It returns how many there were.
func (q *Queue) Drop(ctx context.Context, ids ...string) (int, error) {
	return q.bury(ctx, ids, func(id string, _ state) sdk.Op { return sdk.OpDelete(q.at(items, id)) })
}

// bury does away with dead letters, and does with each what then says.
func (q *Queue) bury(ctx context.Context, ids []string, then func(string, state) sdk.Op) (n int, err error) {
	if _, err := q.tidy(ctx, q.knowsLimit); err != nil { // dead letters may still be under held/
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
		key := q.at(dead, id)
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
