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
	// dealLen is how many items are handed out in one transaction. Each needs three operations,
	// and members take 128 unless set otherwise.
	dealLen = 40
	// maxKnown bounds the seats and the items that a dealer remembers.
	maxKnown = 128
)

// dealer hands ready items to waiting consumers. It learns both from the keeper's watch, and reads
// only after a conflict or when it has used up those that it knows.
type dealer struct {
	*Queue
	// isSubstitute makes it stop when it loses an item to another dealer.
	isSubstitute bool

	rev       int64    // of the last look at the queue
	items     []sdk.KV // all that are ready, up to lastItem
	lastItem  string   // the key behind which items are unknown; "" if all are known
	seats     []sdk.KV
	moreSeats bool // there may be seats that are unknown
}

// note records a change under ready/ or waiting/.
func (d *dealer) note(e sdk.Event) {
	if e.KV.ModRevision <= d.rev {
		return
	}
	isSeat, known := strings.HasPrefix(e.KV.Key[len(d.prefix):], waiting), &d.items
	if isSeat {
		known = &d.seats
	} else if d.lastItem != "" && e.KV.Key > d.lastItem {
		return
	}
	if e.Type == sdk.Delete || e.KV.Version > 1 {
		*known = slices.DeleteFunc(*known, func(kv sdk.KV) bool { return kv.Key == e.KV.Key })
	}
	switch {
	case e.Type == sdk.Delete:
	case isSeat && len(d.seats) >= maxKnown:
		d.moreSeats = true
	default:
		*known = append(*known, e.KV)
	}
	if len(d.items) > maxKnown {
		slices.SortFunc(d.items, byKey)
		d.items = d.items[:maxKnown/2]
		d.lastItem = d.items[len(d.items)-1].Key
	}
}

// dealNoted hands out what note has recorded, until it lacks items or seats.
func (d *dealer) dealNoted(ctx context.Context) error {
	for (len(d.items) > 0 || d.lastItem != "") && (len(d.seats) > 0 || d.moreSeats) {
		if d.strict || len(d.items) == 0 || len(d.seats) == 0 {
			return d.deal(ctx)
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
			return d.deal(ctx)
		}
	}
	return nil
}

// deal looks at the queue and hands what is ready to those who wait, until it lacks one or the other.
func (d *dealer) deal(ctx context.Context) error {
	n := int64(dealLen)
	if d.strict {
		n = 1
	}
	look := []sdk.Op{
		sdk.OpGet(d.at(ready), sdk.WithPrefix(), sdk.WithLimit(n)),
		sdk.OpGet(d.at(waiting), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(2*dealLen)),
	}
	together := !d.isSubstitute
	for t := (sdk.Txn{}); ; {
		// What became of it if the answer is lost shows in the next look.
		t.Then, t.Else = append(t.Then, look...), look
		r, err := d.send(ctx, t)
		if err != nil {
			return err
		}
		hands, looked := r.Results[:len(r.Results)-len(look)], r.Results[len(r.Results)-len(look):]
		d.rev, d.items, d.seats = r.Header.Revision, looked[0].Get.KVs, looked[1].Get.KVs
		if d.lastItem, d.moreSeats = "", looked[1].Get.More; looked[0].Get.More {
			d.lastItem = d.items[len(d.items)-1].Key
		}
		lost := d.isSubstitute && slices.ContainsFunc(hands, func(h sdk.OpResult) bool { return !h.Txn.Succeeded })
		if lost || len(d.items) == 0 || len(d.seats) == 0 {
			return nil
		}
		together = together && r.Succeeded
		if t, err = d.plan(together); err != nil {
			return err
		}
	}
}

// batchLimit returns how many items the members have been found to take in one hand-over.
func (d *dealer) batchLimit() int { return max(dealLen>>d.dealHalvings.Load(), 1) }

// send runs t. If that is too large for the member, it lowers the limit and returns errRetry.
func (d *dealer) send(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	r, err := d.client.Txn(ctx, t)
	if outcome.TooLarge(err) && d.batchLimit() > 1 {
		d.dealHalvings.Add(1)
		return r, errRetry
	}
	return r, err
}

// plan pairs items with seats, forgets those, and returns the transaction that hands them over.
// Together, all hand-overs succeed or none, which costs the member less than a condition for each.
func (d *dealer) plan(together bool) (t sdk.Txn, err error) {
	slices.SortFunc(d.items, byKey)
	for n, size := 0, 0; n < d.batchLimit() && len(d.items) > 0 && len(d.seats) > 0; n, d.items = n+1, d.items[1:] {
		if size += len(d.items[0].Value); size > batchBytes && len(t.Then) > 0 {
			break
		}
		i, last := rand.IntN(len(d.seats)), len(d.seats)-1 // otherwise the same few would do all the work
		hand, err := d.hand(d.items[0], d.seats[i].Key, together)
		if err != nil {
			return t, err
		}
		d.seats[i], d.seats = d.seats[last], d.seats[:last]
		if together {
			t.If, t.Then = append(t.If, hand.If...), append(t.Then, hand.Then...)
		} else {
			t.Then = append(t.Then, sdk.OpTxn(hand))
		}
	}
	return t, nil
}

// hand gives a ready item to the consumer that waits at a seat.
func (d *dealer) hand(kv sdk.KV, seat string, together bool) (t sdk.Txn, err error) {
	s, err := decode(kv)
	if err != nil {
		return t, err
	}
	s.attempts++
	folder := dir(seat)
	name := strings.TrimSuffix(folder[len(d.prefix)+len(waiting):], "/")
	mark := d.at(marks, name)
	t.If = []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision), sdk.CmpCreate(seat, "!=", 0), sdk.CmpCreate(mark, "!=", 0)}
	if d.strict {
		t.If = append(t.If, d.firstSince(d.rev, kv))
	}
	t.Then = []sdk.Op{
		sdk.OpDelete(kv.Key), sdk.OpDelete(seat),
		sdk.OpPut(d.at(held, name, "/", handed, seat[len(folder):], handed, base(kv.Key)), s.encode()),
	}
	if !together { // nobody waits at the seat of a mark that is gone
		t.Else = []sdk.Op{sdk.OpTxn(sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(mark, "=", 0)}, Then: []sdk.Op{sdk.OpDelete(seat)}})}
	}
	return t, nil
}

// firstSince is the condition that nothing has come before an item since a look at the queue.
func (q *Queue) firstSince(rev int64, kv sdk.KV) sdk.Cmp {
	return sdk.CmpMod(q.at(ready), "<", rev+1).WithRange(kv.Key + "\x00")
}

// substitute deals in place of the keeper if the item first is still at the front, and reports
// whether the caller should check again later. One goroutine of a Queue does so at a time.
func (q *Queue) substitute(ctx context.Context, first *sdk.KV) (again bool) {
	if !q.substituting.CompareAndSwap(false, true) {
		return true
	}
	defer q.substituting.Store(false)
	r, err := q.client.Get(ctx, q.at(ready), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(1))
	now, ok := r.First()
	switch {
	case err != nil || !ok:
		return err != nil
	case now.Key == first.Key && now.ModRevision == first.ModRevision:
		_ = (&dealer{Queue: q, isSubstitute: true}).deal(ctx) // the next check shows a failure
	}
	*first = now
	return true
}
