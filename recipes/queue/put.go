package queue

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/recipes/internal/expiry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// A Message is a unit of work to put into a queue.
type Message struct {
	Value []byte
	// Priority orders delivery: higher priorities come first.
	Priority int8
	// Delay is the time from the call of Put until the item can be claimed.
	Delay time.Duration
	// DedupID, if set, makes the queue ignore further messages with the same DedupID for five
	// minutes.
	DedupID string
}

const (
	// A DedupID is remembered for between dedupTime and dedupTime + dedupGrain.
	dedupTime  = 5 * time.Minute
	dedupGrain = 30 * time.Second
	// Limits of one transaction. Members allow 128 operations and 1.5 MiB by default.
	batchLen   = 30
	batchBytes = 1 << 20
)

// Put adds messages to the queue and returns their IDs. For a message with a duplicate DedupID, it
// returns the ID of the earlier message. Put does not wait for room in the queue: it returns
// [ErrFull] if [WithMaxDepth] would be exceeded. If it returns sdk.ErrUnknownOutcome, the messages
// may have been added.
//
// Up to 30 messages with a total of 1 MiB are added atomically. Larger calls are split into several
// transactions. If one of them fails, Put returns the IDs of the messages that were already added.
func (q *Queue) Put(ctx context.Context, ms ...Message) ([]string, error) {
	ids := make([]string, 0, len(ms))
	for some, err := range q.PutBatches(ctx, ms...) {
		if err != nil {
			return ids, err
		}
		ids = append(ids, some...)
	}
	return ids, nil
}

// PutBatches is like [Queue.Put], but yields the IDs of each transaction, and ends after an error.
// A caller that leaves the loop knows exactly which messages were added, whereas canceling ctx can
// leave the outcome of a transaction unknown.
func (q *Queue) PutBatches(ctx context.Context, ms ...Message) iter.Seq2[[]string, error] {
	return func(yield func([]string, error) bool) {
		timers := delays{begun: time.Now(), leases: map[time.Duration]int64{}}
		for rest := ms; len(rest) > 0; {
			n, size := 0, 0
			for n < min(len(rest), batchLen) && (n == 0 || size+len(rest[n].Value) <= batchBytes) {
				size += len(rest[n].Value)
				n++
			}
			ids, err := q.put(ctx, rest[:n], timers)
			if err != nil {
				yield(nil, q.describe(err))
				return
			}
			if !yield(ids, nil) {
				return
			}
			rest = rest[n:]
		}
	}
}

// delays holds the leases that end the delays of one call of Put. Delays count from the start of
// the call, so a lease that was long enough once serves all of the call's messages with that delay.
type delays struct {
	begun  time.Time
	leases map[time.Duration]int64
}

// lease returns a lease that ends no sooner than delay after the start of the call.
func (d delays) lease(ctx context.Context, from *expiry.Leases, delay time.Duration) (int64, error) {
	if id, ok := d.leases[delay]; ok {
		return id, nil
	}
	// An item that is already due gets the shortest lease, so that it cannot overtake earlier ones.
	id, err := from.Lease(ctx, 0, max(delay-time.Since(d.begun), time.Nanosecond), delayGrain)
	if err == nil {
		d.leases[delay] = id
	}
	return id, err
}

type batch struct {
	txn   sdk.Txn
	ids   []string
	rev   int64  // the store's revision before the put
	first string // key of the first new item
	state []byte // encoded state of the last new item
	// Indexes of the messages that have a DedupID. They are in the same order as the operations in
	// txn.Else.
	keyed []int
}

func (q *Queue) put(ctx context.Context, ms []Message, timers delays) ([]string, error) {
	ids := make([]string, len(ms))
	for slices.Contains(ids, "") {
		b, err := q.prepare(ctx, ms, ids, timers)
		if errors.Is(err, ErrFull) { // a duplicate does not count against the maximum depth
			found, err := q.findDuplicates(ctx, ms, ids)
			if err != nil {
				return nil, err
			}
			if found {
				continue
			}
		}
		if err != nil {
			return nil, err
		}
		var r sdk.TxnResult
		// A put can share a transaction with other puts if it has a single small item and writes
		// only that item's two keys.
		if len(ms) == 1 && len(b.txn.Then) == 2 && len(ms[0].Value) <= maxInlineLen {
			r, err = q.putPlain(ctx, b)
		} else {
			r, err = q.client.Txn(ctx, b.txn)
		}
		switch {
		case errors.Is(err, sdk.ErrUnknownOutcome):
			executed, unclear := q.resolvePut(ctx, b)
			if unclear != nil {
				return nil, fmt.Errorf("%w; cannot determine the outcome: %w", err, unclear)
			}
			if executed {
				return b.ids, nil
			}
		case errors.Is(err, sdk.ErrLeaseNotFound): // a lease expired meanwhile; get a new one
			clear(timers.leases)
		case err != nil:
			return nil, err
		case r.Succeeded:
			q.observeRevision(r.Header.Revision)
			return b.ids, nil
		default:
			// A concurrent Put interfered: it used the same DedupID, or wrote to the same bounded
			// queue.
			for i, at := range b.keyed {
				if kv, ok := r.Results[i].Get.First(); ok {
					ids[at] = string(kv.Value)
				}
			}
		}
	}
	return ids, nil
}

// findDuplicates fills in the IDs of messages whose DedupID was used before, and reports whether it
// found any.
func (q *Queue) findDuplicates(ctx context.Context, ms []Message, ids []string) (found bool, err error) {
	var t sdk.Txn
	var keyed []int
	for i, m := range ms {
		if m.DedupID != "" && ids[i] == "" {
			t.Then, keyed = append(t.Then, sdk.OpGet(q.key(dedup, m.DedupID))), append(keyed, i)
		}
	}
	if len(keyed) == 0 {
		return false, nil
	}
	r, err := q.client.Txn(ctx, t)
	if err != nil {
		return false, err
	}
	for i, at := range keyed {
		if kv, _ := r.Results[i].Get.First(); len(kv.Value) > 0 {
			ids[at], found = string(kv.Value), true
		}
	}
	return found, nil
}

// prepare builds the transaction for the messages that have no ID yet.
func (q *Queue) prepare(ctx context.Context, ms []Message, known []string, timers delays) (*batch, error) {
	b := &batch{ids: slices.Clone(known)}
	if err := q.reserve(ctx, b, newItems(ms, known)); err != nil {
		return nil, err
	}
	dedupLease, err := q.dedupLease(ctx, ms, known)
	if err != nil {
		return nil, err
	}
	nonce, now := rand.Uint64(), time.Now()
	// Records the DedupIDs and markers already in the transaction, which may write each key only
	// once.
	seen := map[string]string{}
	for i, m := range ms {
		if m.DedupID != "" && b.ids[i] == "" {
			b.ids[i] = seen[m.DedupID]
		}
		if b.ids[i] != "" {
			continue
		}
		id := newID(m.Priority, b.rev, nonce, i)
		b.ids[i] = id
		if b.first == "" {
			b.first = q.key(items, id)
		}
		b.txn.If = append(b.txn.If, sdk.CmpCreate(q.key(items, id), "=", 0))
		s, far := state{put: now, value: m.Value}, []byte(nil)
		if len(m.Value) > maxInlineLen {
			s.external, far = true, m.Value
		}
		b.state = s.encode()
		place := sdk.OpPut(q.key(ready, id), b.state)
		if m.Delay > 0 {
			lease, err := timers.lease(ctx, q.leases, m.Delay)
			if err != nil {
				return nil, err
			}
			marker, op := q.delayMarker(lease)
			if seen["\x00"+marker] == "" {
				seen["\x00"+marker] = marker
				b.txn.Then = append(b.txn.Then, op)
			}
			place = sdk.OpPut(q.key(held, marker, "/", id), b.state)
		}
		b.txn.Then = append(b.txn.Then, sdk.OpPut(q.key(items, id), far), place)
		if m.DedupID != "" {
			seen[m.DedupID] = id
			key := q.key(dedup, m.DedupID)
			b.keyed = append(b.keyed, i)
			b.txn.If = append(b.txn.If, sdk.CmpCreate(key, "=", 0))
			b.txn.Then = append(b.txn.Then, sdk.OpPut(key, []byte(id), sdk.WithLease(dedupLease)))
			b.txn.Else = append(b.txn.Else, sdk.OpGet(key))
		}
	}
	return b, nil
}

// dedupLease returns the lease for the DedupIDs of the messages that have no ID yet, or 0 if there
// are none.
func (q *Queue) dedupLease(ctx context.Context, ms []Message, ids []string) (int64, error) {
	keys := 0
	for i, m := range ms {
		if m.DedupID != "" && ids[i] == "" {
			keys++
		}
	}
	if keys == 0 {
		return 0, nil
	}
	remembered := dedupTime
	if simbug.On(simbug.DedupShort) {
		remembered = dedupGrain
	}
	return q.leases.Lease(ctx, keys, remembered, dedupGrain)
}

// delayGrain is how much a delay may be lengthened so that items can share its lease.
const delayGrain = time.Second

// delayMarker returns the name of the marker that holds items until the lease expires, and the
// operation that writes it. Members recognize the lease by that key; see package core/lease.
func (q *Queue) delayMarker(lease int64) (marker string, op sdk.Op) {
	marker = fmt.Sprintf("%s%x", delayed, lease)
	return marker, sdk.OpPut(q.key(marks, marker), nil, sdk.WithLease(lease))
}

// newItems counts the messages that have no ID yet. Messages that share a DedupID count as one.
func newItems(ms []Message, ids []string) (n int) {
	for i, m := range ms {
		if ids[i] == "" && (m.DedupID == "" || !slices.ContainsFunc(ms[:i], func(o Message) bool { return o.DedupID == m.DedupID })) {
			n++
		}
	}
	return n
}

// reserve sets b.rev, the revision that determines where the new items sort in the queue. It also
// enforces the queue's maximum depth.
func (q *Queue) reserve(ctx context.Context, b *batch, missing int) error {
	rev, recent := q.lastRevision()
	if recent && !q.strict && q.maxDepth == 0 {
		b.rev = rev
		return nil
	}
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(q.key(last), sdk.WithKeysOnly()), count(q.key(ready)), count(q.key(held))}})
	if err != nil {
		return err
	}
	q.observeRevision(r.Header.Revision)
	b.rev = r.Header.Revision
	if q.maxDepth == 0 {
		return nil
	}
	if depth := r.Results[1].Get.Count + r.Results[2].Get.Count; depth+int64(missing) > int64(q.maxDepth) {
		// Some claimed items may belong to dead consumers and have no attempts left. They are dead
		// letters, which do not count against the maximum depth. Move them and count again.
		if r.Results[2].Get.Count > 0 {
			if found, err := q.requeueAbandoned(ctx, needsNoConsumer); found && err == nil {
				return q.reserve(ctx, b, missing)
			}
		}
		return fmt.Errorf("%w: the queue has %d items and the limit is %d; retry after some are acked", ErrFull, depth, q.maxDepth)
	}
	kv, _ := r.Results[0].Get.First()
	b.txn.If = append(b.txn.If, sdk.CmpMod(q.key(last), "=", kv.ModRevision))
	b.txn.Then = append(b.txn.Then, sdk.OpPut(q.key(last), nil))
	return nil
}

func count(prefix string) sdk.Op { return sdk.OpGet(prefix, sdk.WithPrefix(), sdk.WithCountOnly()) }

// tombstoneTime is how long a tombstone blocks a delayed Put request.
const tombstoneTime = time.Hour

// resolvePut finds out whether a Put was executed after its response was lost.
//
// The request may still be in flight. To block it, resolvePut writes a tombstone to the first
// item's key, unless that key exists. It then looks at the first write in the key's history, which
// works even if the item has since been acked. That write is the tombstone if it has a lease, and
// the item otherwise.
func (q *Queue) resolvePut(ctx context.Context, b *batch) (bool, error) {
	lease, err := q.leases.Lease(ctx, 1, tombstoneTime, tombstoneTime/10)
	if err != nil {
		return false, err
	}
	void := sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(b.first, "=", 0)}, Then: []sdk.Op{sdk.OpPut(b.first, nil, sdk.WithLease(lease))}}
	r, _, err := outcome.Txn(ctx, q.client, void)
	if err != nil {
		return false, err
	}
	if r.Header.Revision <= b.rev {
		return false, errors.New("the store was restored or replaced")
	}
	for w, err := range q.client.Watch(ctx, b.first, sdk.WithRev(b.rev+1), sdk.WithFilterDelete()) {
		if err != nil {
			return false, err
		}
		if len(w.Events) > 0 {
			q.observeRevision(w.Events[0].KV.ModRevision)
			return w.Events[0].KV.Lease == 0, nil
		}
	}
	return false, context.Cause(ctx)
}
