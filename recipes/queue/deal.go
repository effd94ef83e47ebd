package queue

import (
	"context"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/musterhq/muster/sdk"
)

const (
	// dealLen is how many items are handed out in one transaction. Each needs three operations,
	// and members take 128 unless set otherwise.
	dealLen = 40
	// maxKnownSeats bounds the seats that a dealer remembers.
	maxKnownSeats = 128
)

// dealer hands ready items to waiting consumers. While there are more seats than items, it learns
// both from the keeper's watch and needs no reads.
type dealer struct {
	*Queue
	// isSubstitute makes it stop when it loses an item to another dealer.
	isSubstitute bool

	rev     int64    // of the last look at the queue
	lacking string   // what that look found none of: ready or waiting
	items   []sdk.KV // that have become ready since
	seats   []sdk.KV // some of those that exist
	stale   bool     // another look is needed
}

// note records a change under ready/ or waiting/.
func (d *dealer) note(e sdk.Event) {
	if e.KV.ModRevision <= d.rev || d.stale {
		return
	}
	isSeat := strings.HasPrefix(e.KV.Key[len(d.prefix):], waiting)
	if d.lacking == waiting {
		d.stale = isSeat && e.Type == sdk.Put
		return
	}
	known := &d.items
	if isSeat {
		known = &d.seats
	}
	if e.Type == sdk.Delete || e.KV.Version > 1 {
		*known = slices.DeleteFunc(*known, func(kv sdk.KV) bool { return kv.Key == e.KV.Key })
	}
	if e.Type == sdk.Put && (!isSeat || len(d.seats) < maxKnownSeats) {
		*known = append(*known, e.KV)
	}
	d.stale = len(d.items) > dealLen
}

// dealNoted hands out the items that note has recorded.
func (d *dealer) dealNoted(ctx context.Context) error {
	switch {
	case !d.stale && len(d.items) == 0:
		return nil
	case d.stale || d.strict || len(d.items) > len(d.seats):
		return d.deal(ctx)
	}
	t, err := d.plan(true)
	if err != nil {
		return err
	}
	r, err := d.client.Txn(ctx, t)
	if err == nil && (!r.Succeeded || len(d.items) > 0) {
		return d.deal(ctx)
	}
	return err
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
		r, err := d.client.Txn(ctx, t)
		if err != nil {
			return err
		}
		hands, looked := r.Results[:len(r.Results)-len(look)], r.Results[len(r.Results)-len(look):]
		d.rev, d.items, d.seats, d.stale = r.Header.Revision, looked[0].Get.KVs, looked[1].Get.KVs, false
		switch {
		case len(d.items) == 0:
			d.lacking = ready
			return nil
		case len(d.seats) == 0, d.isSubstitute && slices.ContainsFunc(hands, func(h sdk.OpResult) bool { return !h.Txn.Succeeded }):
			d.lacking, d.items = waiting, nil
			return nil
		}
		together = together && r.Succeeded
		if t, err = d.plan(together); err != nil {
			return err
		}
	}
}

// plan pairs items with seats, forgets those, and returns the transaction that hands them over.
// Together, all hand-overs succeed or none, which costs the member less than a condition for each.
func (d *dealer) plan(together bool) (t sdk.Txn, err error) {
	slices.SortFunc(d.items, byKey)
	for size := 0; len(d.items) > 0 && len(d.seats) > 0; d.items = d.items[1:] {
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
