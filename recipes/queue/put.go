package queue

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/simbug"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Message is something to do.
type Message struct {
	Value []byte
	// Priority: the greater, the sooner.
	Priority int8
	// Delay is how long it can't be claimed yet, from the call of Put on.
	Delay time.Duration
	// DedupID, if set, keeps a message from being put twice: within five minutes after one with the same was put, no other
	// is.
	DedupID string
}

const (
	// dedupTime is how long a DedupID is remembered, and at most a grain longer.
	dedupTime  = 5 * time.Minute
	dedupGrain = 30 * time.Second
	// Bounds of what is put in one transaction: members take 128 operations and 1.5 MiB unless set otherwise.
	batchLen   = 30
	batchBytes = 1 << 20
)

// Put puts messages in, and returns their IDs; that of an earlier one where a DedupID was used before. Up to 30 messages of
// no more than 1 MiB together are put all or none. Of more, those whose IDs are returned beside an error are in.
func (q *Queue) Put(ctx context.Context, ms ...Message) ([]string, error) {
	ids := make([]string, 0, len(ms))
	for len(ms) > 0 {
		n, size := 0, 0
		for n < min(len(ms), batchLen) && (n == 0 || size+len(ms[n].Value) <= batchBytes) {
			size += len(ms[n].Value)
			n++
		}
		some, err := q.put(ctx, ms[:n])
		if err != nil {
			return ids, q.describe(err)
		}
		ids, ms = append(ids, some...), ms[n:]
	}
	return ids, nil
}

// batch is what is put at once.
type batch struct {
	txn   sdk.Txn
	ids   []string
	rev   int64  // of the store, before it is put
	first string // key of the first new item
	state []byte // of the last new item
	keyed []int  // messages with a DedupID, in the order of Else
}

func (q *Queue) put(ctx context.Context, ms []Message) ([]string, error) {
	ids := make([]string, len(ms))
	for slices.Contains(ids, "") {
		b, err := q.prepare(ctx, ms, ids)
		if errors.Is(err, ErrFull) { // a message that is in already needs no room
			found, err := q.recall(ctx, ms, ids)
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
		if len(ms) == 1 && len(b.txn.Then) == 2 && len(ms[0].Value) <= nearLen { // it writes only its own keys
			r, err = q.putPlain(ctx, b)
		} else {
			r, err = q.client.Txn(ctx, b.txn)
		}
		switch {
		case errors.Is(err, sdk.ErrUnknownOutcome):
			executed, unclear := q.executed(ctx, b)
			if unclear != nil {
				return nil, fmt.Errorf("%w; it can't be found out: %w", err, unclear)
			}
			if executed {
				return b.ids, nil
			}
		case errors.Is(err, sdk.ErrLeaseNotFound): // it ended meanwhile: take another
		case err != nil:
			return nil, err
		case r.Succeeded:
			q.saw(r.Header.Revision)
			return b.ids, nil
		default:
			// Another has put a message of the same DedupID, or into the same bounded queue.
			for i, at := range b.keyed {
				if kv, ok := r.Results[i].Get.First(); ok {
					ids[at] = string(kv.Value)
				}
			}
		}
	}
	return ids, nil
}

// recall fills in the IDs of messages whose DedupID was used before, and reports whether it found any.
func (q *Queue) recall(ctx context.Context, ms []Message, ids []string) (found bool, err error) {
	var t sdk.Txn
	var keyed []int
	for i, m := range ms {
		if m.DedupID != "" && ids[i] == "" {
			t.Then, keyed = append(t.Then, sdk.OpGet(q.at(dedup, m.DedupID))), append(keyed, i)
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

// prepare makes the transaction for those messages that have no ID yet.
func (q *Queue) prepare(ctx context.Context, ms []Message, known []string) (*batch, error) {
	b := &batch{ids: slices.Clone(known)}
	if err := q.place(ctx, b, newItems(ms, known)); err != nil {
		return nil, err
	}
	nonce, now := rand.Uint64(), time.Now()
	seen := map[string]string{} // de-duplication IDs and marks of this transaction, which may write each once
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
			b.first = q.at(items, id)
		}
		b.txn.If = append(b.txn.If, sdk.CmpCreate(q.at(items, id), "=", 0))
		s, far := state{put: now, value: m.Value}, []byte(nil)
		if len(m.Value) > nearLen {
			s.far, far = true, m.Value
		}
		b.state = s.encode()
		place := sdk.OpPut(q.at(ready, id), b.state)
		if m.Delay > 0 {
			mark, op, err := q.delay(ctx, m.Delay)
			if err != nil {
				return nil, err
			}
			if seen["\x00"+mark] == "" {
				seen["\x00"+mark] = mark
				b.txn.Then = append(b.txn.Then, op)
			}
			place = sdk.OpPut(q.at(held, mark, "/", id), b.state)
		}
		b.txn.Then = append(b.txn.Then, sdk.OpPut(q.at(items, id), far), place)
		if m.DedupID != "" {
			remembered := dedupTime
			if simbug.On(simbug.DedupShort) {
				remembered = dedupGrain
			}
			lease, err := q.leases.Lease(ctx, remembered, dedupGrain)
			if err != nil {
				return nil, err
			}
			seen[m.DedupID] = id
			key := q.at(dedup, m.DedupID)
			b.keyed = append(b.keyed, i)
			b.txn.If = append(b.txn.If, sdk.CmpCreate(key, "=", 0))
			b.txn.Then = append(b.txn.Then, sdk.OpPut(key, []byte(id), sdk.WithLease(lease)))
			b.txn.Else = append(b.txn.Else, sdk.OpGet(key))
		}
	}
	return b, nil
}

// delay gives a mark that stands for d at least, and what puts it. The put fails if its time is over by then.
func (q *Queue) delay(ctx context.Context, d time.Duration) (mark string, op sdk.Op, err error) {
	lease, err := q.leases.Lease(ctx, d, time.Second)
	if err != nil {
		return "", sdk.Op{}, err
	}
	mark = fmt.Sprintf("%s%x", delayed, lease)
	return mark, sdk.OpPut(q.at(marks, mark), nil, sdk.WithLease(lease)), nil
}

// newItems counts the messages that have no ID yet, those that share a DedupID as one.
func newItems(ms []Message, ids []string) (n int) {
	for i, m := range ms {
		if ids[i] == "" && (m.DedupID == "" || !slices.ContainsFunc(ms[:i], func(o Message) bool { return o.DedupID == m.DedupID })) {
			n++
		}
	}
	return n
}

// place finds the revision that new items are placed by, and holds the queue to its bound.
func (q *Queue) place(ctx context.Context, b *batch, missing int) error {
	rev, recent := q.known()
	if recent && !q.strict && q.maxDepth == 0 {
		b.rev = rev
		return nil
	}
	r, err := q.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpGet(q.at(last), sdk.WithKeysOnly()), count(q.at(ready)), count(q.at(held))}})
	if err != nil {
		return err
	}
	q.saw(r.Header.Revision)
	b.rev = r.Header.Revision
	if q.maxDepth == 0 {
		return nil
	}
	if depth := r.Results[1].Get.Count + r.Results[2].Get.Count; depth+int64(missing) > int64(q.maxDepth) {
		// Items whose last attempt has expired are dead letters, and take no room.
		if r.Results[2].Get.Count > 0 && q.returnOrphans(ctx, b.rev, q.knowsLimit) {
			return q.place(ctx, b, missing)
		}
		return fmt.Errorf("%w: it has %d items of at most %d; put more when some are done", ErrFull, depth, q.maxDepth)
	}
	kv, _ := r.Results[0].Get.First()
	b.txn.If = append(b.txn.If, sdk.CmpMod(q.at(last), "=", kv.ModRevision))
	b.txn.Then = append(b.txn.Then, sdk.OpPut(q.at(last), nil))
	return nil
}

func count(prefix string) sdk.Op { return sdk.OpGet(prefix, sdk.WithPrefix(), sdk.WithCountOnly()) }

// voidTime is how long a late copy of a Put is kept from being executed.
const voidTime = time.Hour

// executed finds out what became of a Put whose answer is lost. First it is made void in case it is still on its way: a key
// in the place of its first item, bound to a lease as no item is. Then the key's history tells which of the two came first;
// the item itself may have been claimed and acked long ago.
func (q *Queue) executed(ctx context.Context, b *batch) (bool, error) {
	lease, err := q.leases.Lease(ctx, voidTime, voidTime/10)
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
			q.saw(w.Events[0].KV.ModRevision)
			return w.Events[0].KV.Lease == 0, nil
		}
	}
	return false, context.Cause(ctx)
}
