package queue

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/sdk"
)

// An Entry describes an item without claiming it.
type Entry struct {
	ID       string
	Value    []byte
	Attempts int       // number of delivery attempts so far, including a running one
	Put      time.Time // when the item was put, by the producer's clock
	Reason   string    // the reason of the last failure
	State    State
	Due      time.Time // when a delayed item becomes ready, to about a second; otherwise zero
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
		yieldEntry := func(e Entry, err error) bool {
			if err == nil {
				e.State = stateAt(place)
			}
			return yield(e, err)
		}
		var orphans []sdk.KV
		entries := entryReader{Queue: q}
		for from, first := q.key(place, after, "\x00"), true; ; first = false {
			r, err := q.client.Get(ctx, from, sdk.WithRange(sdk.PrefixEnd(q.key(place))), sdk.WithLimit(bulkLen))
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
			page = slices.CompactFunc(page, func(a, b sdk.KV) bool { return a.Key == b.Key })
			if !entries.yieldAll(ctx, page, yieldEntry) || !r.More {
				return
			}
		}
	}
}

func byKey(a, b sdk.KV) int { return strings.Compare(a.Key, b.Key) }

// pendingFor returns the keys that are due to be moved to the given prefix, but that the dispatcher
// had not moved as of revision rev. The keys are sorted.
func (q *Queue) pendingFor(ctx context.Context, place string, rev int64) (kvs []sdk.KV, err error) {
	r, err := q.client.Txn(ctx, sdk.Txn{Then: q.censusOps(rev)})
	if err != nil {
		return nil, err
	}
	n := censusOf(r)
	if place == dead {
		n.delayed = 0 // a delayed item always becomes ready
	}

	err = q.eachOrphan(ctx, rev, n, func(m move) {
		if m.to == place {
			kvs = append(kvs, sdk.KV{Key: q.key(place, base(m.from.Key)), Value: m.state.encode()})
		}
	})
	slices.SortFunc(kvs, byKey)
	return kvs, err
}

// An entryReader turns the keys of a listing into entries. It reads the long values under items/ in
// batches of about batchBytes, because the caller may want only the first few entries.
type entryReader struct {
	*Queue
	longest int // length of the longest value in the last batch; 0 before the first
}

// yieldAll yields the entries for the given keys, and reports whether the listing should continue.
func (r *entryReader) yieldAll(ctx context.Context, page []sdk.KV, yield func(Entry, error) bool) bool {
	var values []sdk.GetResult
	for i, kv := range page {
		s, err := decode(kv)
		if err == nil && s.external && len(values) == 0 {
			values, err = r.readValues(ctx, page[i:])
		}
		if err != nil {
			yield(Entry{}, err)
			return false
		}

		if s.external {
			far, ok := values[0].First()
			s.value, values = far.Value, values[1:]
			if !ok {
				continue // the item was acknowledged in the meantime
			}
		}
		if !yield(Entry{ID: base(kv.Key), Value: s.value, Attempts: s.attempts, Put: s.put, Reason: s.reason}, nil) {
			return false
		}
	}
	return true
}

// readValues reads the next batch of long values, which begins with that of page[0].
func (r *entryReader) readValues(ctx context.Context, page []sdk.KV) (values []sdk.GetResult, err error) {
	if r.longest == 0 {
		values = make([]sdk.GetResult, 1)
		values[0], err = r.client.Get(ctx, r.key(items, base(page[0].Key)))
	} else {
		var reads []sdk.Op
		for _, kv := range page {
			if s, _ := decode(kv); s.external && len(reads)*r.longest < batchBytes {
				reads = append(reads, sdk.OpGet(r.key(items, base(kv.Key))))
			}
		}
		values, err = r.readAll(ctx, reads)
	}

	r.longest = 0
	for _, v := range values {
		kv, _ := v.First()
		r.longest = max(r.longest, len(kv.Value))
	}
	return values, r.describe(err)
}
