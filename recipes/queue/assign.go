package queue

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	// dispatchLen is how many items are assigned in one transaction. Each needs three operations,
	// and members allow 128 by default.
	dispatchLen = 40
	// maxKnown limits how many wait slots, and how many items, a dispatcher remembers.
	maxKnown = 128
)

// dispatcher assigns ready items to waiting consumers. It tracks items and wait slots through a
// watch. It reads them from the store only after a conflict, or when it has used up the items or
// slots that it knows of.
type dispatcher struct {
	*Queue
	// isSubstitute is set when a waiting consumer stands in for the elected dispatcher. A
	// substitute stops as soon as one of its assignments fails because another dispatcher was
	// faster.
	isSubstitute bool

	rev       int64    // revision of the last read
	items     []sdk.KV // all ready items whose keys sort at or before lastItem
	lastItem  string   // items after this key are unknown; "" if all are known
	slots     []sdk.KV // in the order in which they became known
	moreSlots bool     // whether the store may hold wait slots that the dispatcher has not read
	isPaused  bool
}

func (d *dispatcher) recordEvent(e sdk.Event) {
	if e.KV.ModRevision <= d.rev {
		return
	}
	if e.KV.Key[len(d.prefix):] == paused {
		d.isPaused = e.Type == sdk.Put
		return
	}
	isSlot, known := strings.HasPrefix(e.KV.Key[len(d.prefix):], waiting), &d.items
	if isSlot {
		known = &d.slots
	} else if d.lastItem != "" && e.KV.Key > d.lastItem {
		return
	}
	if e.Type == sdk.Delete || e.KV.Version > 1 {
		*known = slices.DeleteFunc(*known, func(kv sdk.KV) bool { return kv.Key == e.KV.Key })
	}
	switch {
	case e.Type == sdk.Delete:
	case isSlot && len(d.slots) >= maxKnown:
		d.moreSlots = true
		if isBusySlot(e.KV.Key) {
			d.slots = append(slices.Delete(d.slots, 0, 1), e.KV)
		}
	default:
		*known = append(*known, e.KV)
	}
	if len(d.items) > maxKnown {
		slices.SortFunc(d.items, byKey)
		d.items = d.items[:maxKnown/2]
		d.lastItem = d.items[len(d.items)-1].Key
	}
}

// dispatchKnown assigns the items that d has learned of from its watch, until it runs out of items
// or wait slots.
func (d *dispatcher) dispatchKnown(ctx context.Context) error {
	for !d.isPaused && (len(d.items) > 0 || d.lastItem != "") && (len(d.slots) > 0 || d.moreSlots) {
		if d.strict || len(d.items) == 0 || len(d.slots) == 0 {
			return d.dispatch(ctx)
		}
		t, err := d.plan(true)
		if err != nil {
			return err
		}
		r, err := d.send(ctx, t)
		if err != nil {
			return err
		}
		if !r.Succeeded {
			return d.dispatch(ctx)
		}
	}
	return nil
}

// dispatch reads the queue and assigns ready items until it runs out of items or wait slots.
func (d *dispatcher) dispatch(ctx context.Context) error {
	n := int64(dispatchLen)
	if d.strict {
		n = 1
	}
	look := []sdk.Op{
		sdk.OpGet(d.key(ready), sdk.WithPrefix(), sdk.WithLimit(n)),
		sdk.OpGet(d.key(waiting), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(2*dispatchLen)),
		d.readPause(),
	}
	together := !d.isSubstitute
	for t := (sdk.Txn{}); ; {
		// Read the queue in the same transaction. If the response is lost, the next read shows
		// which assignments took effect.
		t.Then, t.Else = append(t.Then, look...), look
		r, err := d.send(ctx, t)
		if err != nil {
			return err
		}
		hands, looked := r.Results[:len(r.Results)-len(look)], r.Results[len(r.Results)-len(look):]
		d.rev, d.items, d.slots = r.Header.Revision, looked[0].Get.KVs, looked[1].Get.KVs
		d.lastItem, d.moreSlots, d.isPaused = "", looked[1].Get.More, len(looked[2].Get.KVs) > 0
		if looked[0].Get.More {
			d.lastItem = d.items[len(d.items)-1].Key
		}
		lost := d.isSubstitute && slices.ContainsFunc(hands, func(h sdk.OpResult) bool { return !h.Txn.Succeeded })
		if lost || d.isPaused || len(d.items) == 0 || len(d.slots) == 0 {
			return nil
		}
		together = together && r.Succeeded
		if t, err = d.plan(together); err != nil {
			return err
		}
	}
}

// batchLimit returns how many assignments the members are known to accept in one transaction.
func (d *dispatcher) batchLimit() int { return max(dispatchLen>>d.dispatchHalvings.Load(), 1) }

// send runs t. If the member rejects t as too large, send lowers the batch limit and returns
// errRetry.
func (d *dispatcher) send(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	r, err := d.client.Txn(ctx, t)
	if outcome.TooLarge(err) && d.batchLimit() > 1 {
		d.dispatchHalvings.Add(1)
		return r, errRetry
	}
	return r, err
}

// plan pairs known items with known wait slots, removes them from d, and returns the transaction
// that assigns them. If the "together" argument is true, the assignments all succeed or all fail,
// which is cheaper for the member.
func (d *dispatcher) plan(together bool) (t sdk.Txn, err error) {
	t.If = []sdk.Cmp{d.notPaused()}
	slices.SortFunc(d.items, byKey)
	for n, size := 0, 0; n < d.batchLimit() && len(d.items) > 0 && len(d.slots) > 0; n, d.items = n+1, d.items[1:] {
		if size += len(d.items[0].Value); size > batchBytes && len(t.Then) > 0 {
			break
		}
		i := d.chooseSlot()
		hand, err := d.assign(d.items[0], d.slots[i].Key, together)
		if err != nil {
			return t, err
		}
		d.slots = slices.Delete(d.slots, i, i+1)
		if together {
			t.If, t.Then = append(t.If, hand.If...), append(t.Then, hand.Then...)
		} else {
			t.Then = append(t.Then, sdk.OpTxn(hand))
		}
	}
	return t, nil
}

// chooseSlot returns the index of the wait slot that gets the next item. It spreads the work, unless
// many slots are waiting. Each consumer would then get items too rarely to skip the offer or to use
// its member's stream, so the consumer that was busy last is preferred.
func (d *dispatcher) chooseSlot() int {
	if d.moreSlots {
		for i, slot := range slices.Backward(d.slots) {
			if isBusySlot(slot.Key) {
				return i
			}
		}
	}
	return rand.IntN(len(d.slots))
}

func isBusySlot(key string) bool { return !strings.HasPrefix(key[len(dir(key)):], standby) }

// assign returns a transaction that moves a ready item to the consumer that owns a wait slot.
func (d *dispatcher) assign(kv sdk.KV, slot string, together bool) (t sdk.Txn, err error) {
	s, err := decode(kv)
	if err != nil {
		return t, err
	}
	s.beginAttempt()
	folder := dir(slot)
	name := strings.TrimSuffix(folder[len(d.prefix)+len(waiting):], "/")
	marker := d.key(marks, name)
	t.If = []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision), sdk.CmpCreate(slot, "!=", 0), sdk.CmpCreate(marker, "!=", 0)}
	if d.strict {
		t.If = append(t.If, d.firstSince(d.rev, kv))
	}
	t.Then = []sdk.Op{
		sdk.OpDelete(kv.Key), sdk.OpDelete(slot),
		sdk.OpPut(d.key(held, name, "/", handed, slot[len(folder):], handed, base(kv.Key)), s.encode()),
	}
	// If the consumer's marker key is gone, the consumer has ended, so delete its wait slot.
	if !together {
		t.Else = []sdk.Op{sdk.OpTxn(sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(marker, "=", 0)}, Then: []sdk.Op{sdk.OpDelete(slot)}})}
	}
	return t, nil
}

// firstSince returns a transaction condition on the ready items up to and including kv. The
// condition is true if none of them was added or changed after revision rev.
func (q *Queue) firstSince(rev int64, kv sdk.KV) sdk.Cmp {
	return sdk.CmpMod(q.key(ready), "<", rev+1).WithRange(kv.Key + "\x00")
}

// substitute does the work of the dispatcher if the dispatcher has stalled. *first holds the item
// that was at the front of the queue at the previous check. If that item is still there, the
// dispatcher counts as stalled.
//
// substitute reports whether the caller should check again later. Only one goroutine per Queue runs
// it at a time.
func (q *Queue) substitute(ctx context.Context, first *sdk.KV) (again bool) {
	if !q.substituting.CompareAndSwap(false, true) {
		return true
	}
	defer q.substituting.Store(false)
	r, err := q.client.Get(ctx, q.key(ready), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(1))
	now, ok := r.First()
	switch {
	case err != nil || !ok:
		return err != nil
	case now.Key == first.Key && now.ModRevision == first.ModRevision:
		// Ignore the error. If the dispatch fails, the next check finds the item still unassigned
		// and tries again.
		_ = (&dispatcher{Queue: q, isSubstitute: true}).dispatch(ctx)
	}
	*first = now
	return true
}
