package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

const (
	// maxOps limits the operations that one transaction uses to move entries from the inbox to the
	// log. The operations that update the tail are not counted.
	maxOps = 120
	// maxEntries is the maximum number of entries in a transaction. Each needs at least three
	// operations: a message, a receipt and a deletion.
	maxEntries = maxOps / 3
)

// round is one transaction that moves entries from the inbox to the log.
type round struct {
	txn      sdk.Txn
	tail     tail
	record   []byte   // the stored form of tail
	receipts []string // keys of the receipts
	// The field own is the sequence number of the caller's last message, or 0 if this round does
	// not include the caller's entry.
	own int64
}

// sequence moves entries from the front of the inbox to the log until it has moved the entry with
// the given ID. It returns the sequence number of that entry's last message. The result "gone" is
// true if the entry had already left the inbox.
func (t *Topic) sequence(ctx context.Context, id string) (seq int64, gone bool, err error) {
	look := []sdk.Op{
		sdk.OpGet(t.prefix + "tail"),
		sdk.OpGet(t.inbox() + id),
		sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithLimit(maxEntries)),
	}
	r, err := t.client.Txn(ctx, sdk.Txn{Then: look})
	for alone := false; err == nil; {
		end, _ := r.Results[0].Get.First()
		if err := t.recordTail(end, r.Header.Revision); err != nil {
			return 0, false, err
		}
		own, waiting := r.Results[1].Get.KVs, r.Results[2].Get.KVs
		if len(own) == 0 {
			return 0, true, nil
		}
		var next round
		if next, err = t.plan(ctx, waiting, own[0].Key); alone || (err == nil && next.tail.Seq == t.tail.Seq) {
			next, err = t.plan(ctx, own, own[0].Key)
		}
		if err != nil {
			return 0, false, err
		}
		next.txn.Else = look
		last := r
		if r, err = t.client.Txn(ctx, next.txn); errors.Is(err, sdk.ErrLeaseNotFound) && !alone {
			// The missing lease may belong to another publisher's messages, so retry with only the
			// caller's entry.
			r, err, alone = last, nil, true
			continue
		}
		if outcome.TooLarge(err) && len(next.receipts) > 1 {
			r, err, t.halvings = last, nil, t.halvings+1
			continue
		}
		if err != nil || !r.Succeeded {
			continue
		}
		t.recordRound(next, r)
		var successor []sdk.KV
		if next.own > 0 {
			successor = r.Results[len(r.Results)-1].Get.KVs
		}
		t.finish(ctx, next.receipts, successor)
		if next.own > 0 {
			return next.own, false, nil
		}
		r, err = t.client.Txn(ctx, sdk.Txn{Then: look})
	}
	return 0, false, err
}

// recordRound remembers the tail that a successful round has written.
func (t *Topic) recordRound(done round, r sdk.TxnResult) {
	t.tail, t.mod, t.raw, t.seen = done.tail, r.Header.Revision, done.record, r.Header.Revision
	t.foreign = done.tail.Seq
}

// plan builds a transaction that moves as many of the waiting entries as fit. It skips any entry
// that it cannot decode; the publisher of that entry appends it to the log itself.
func (t *Topic) plan(ctx context.Context, waiting []sdk.KV, own string) (r round, err error) {
	r.tail, r.txn.If = t.tail, t.tailUnchanged()
	nonce := rand.Uint32()
	for _, kv := range waiting {
		e, ok := parseEntry(kv)
		if !ok {
			continue
		}
		// Only the first entry can have the log measured, because it precedes all pending messages.
		if len(r.receipts) == 0 {
			if e, err = t.prepareCut(ctx, e); err != nil {
				return r, err
			}
			r.tail, r.txn.If = t.tail, t.tailUnchanged()
		}
		next, kind := r.tail.add(e)
		if len(r.receipts) > 0 && (!t.trusts(kind) || !t.trustsCount(r.tail, e)) {
			break
		}
		// Stop if the transaction is full, or if it would have to trim a message that it also puts.
		if len(r.receipts) > 0 && len(r.txn.Then)+len(e.Values)+2 > maxOps>>t.halvings || next.Cut > t.tail.Seq+1 {
			break
		}
		for i, v := range e.Values {
			r.txn.Then = append(r.txn.Then, sdk.OpPut(t.key(r.tail.Seq+1+int64(i), nonce), v, sdk.WithLease(e.Lease)))
		}
		// Write a receipt even for the caller's own entry, in case the response to this transaction
		// is lost.
		receipt := t.receipt(kv.Key[len(t.inbox()):])
		r.txn.If = append(r.txn.If, sdk.CmpMod(kv.Key, "=", kv.ModRevision))
		r.txn.Then = append(r.txn.Then, sdk.OpDelete(kv.Key), sdk.OpPut(receipt, strconv.AppendInt(nil, next.Seq, 10), sdk.WithLease(kv.Lease)))
		r.tail, r.receipts = next, append(r.receipts, receipt)
		if kv.Key == own {
			r.own = next.Seq
		}
	}
	if r.record, err = json.Marshal(r.tail); err != nil {
		return r, fmt.Errorf("encode the tail: %w", err)
	}
	r.txn.Then = slices.Concat(r.txn.Then, t.advance(r.tail, r.record),
		[]sdk.Op{sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithLimit(1))})
	return r, nil
}

// finish deletes the receipts of a round. The publishers still see their receipts through their
// watches. It also signals the publisher of the first remaining entry to take over.
func (t *Topic) finish(ctx context.Context, receipts []string, successor []sdk.KV) {
	if len(receipts)+len(successor) > 1 {
		t.contended = time.Now()
	}
	var txn sdk.Txn
	for _, key := range receipts {
		txn.Then = append(txn.Then, sdk.OpDelete(key))
	}
	for _, kv := range successor {
		txn.Then = append(txn.Then, sdk.OpTxn(sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(t.receipt(kv.Key[len(t.inbox()):]), []byte(yourTurn), sdk.WithLease(kv.Lease))},
		}))
	}
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	// Ignore the error. If the write fails, the receipts expire, and the next publisher takes over
	// after a delay.
	_, _ = t.client.Txn(ctx, txn)
}
