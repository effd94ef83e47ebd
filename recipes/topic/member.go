package topic

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// A publisher that competes asks a member to publish for it, and uses the inbox if the member
// declines. The member calls Publish on a Topic of its own, which combines the calls of its clients.
// It writes each client's receipt in the same transaction, so withdraw resolves a lost reply as it
// does for the inbox.

const (
	// maxMemberConflicts is how many conflicts in a row make a member decline. Its clients then use
	// the inbox, which the winning writer serves.
	maxMemberConflicts = 4
	// After restAfter writes in close succession, a member waits for restLength times the duration
	// of a write. A publication that is too large for the inbox, from a client that the member does
	// not serve, would otherwise lose every conflict.
	restAfter  = 100
	restLength = 3

	// A client expects a member's reply within the time of replyWrites writes, or minReplyTime if
	// that is longer. It does not ask the member if that time exceeds maxReplyTime, after which the
	// stream would count as broken.
	replyWrites  = 4
	minReplyTime = 150 * time.Millisecond
	maxReplyTime = 5 * time.Second

	// maxSweeps is how often a write that exceeds a quota is repeated after deleting the receipts.
	maxSweeps = 3
	// maxSweptKeys limits the keys that one sweep examines.
	maxSweptKeys = 2000
)

// delegate publishes e through a member. Its results are those of submit, except that the error is
// dispatch.ErrDeclined if e should go through the inbox.
func (t *Topic) delegate(ctx context.Context, e entry) (int64, error) {
	lease, err := t.entryLease(ctx)
	if err != nil {
		return 0, err
	}

	replyTime := max(replyWrites*t.writeTime, minReplyTime)
	if replyTime > maxReplyTime {
		return 0, dispatch.ErrDeclined
	}

	// All requests with one lease overwrite one receipt, so that receipts need not be deleted.
	// Invariant: t.seen is not before that receipt's last write.
	s := submission{id: receiptID(lease), lease: lease, since: t.seen}
	waiting, giveUp := context.WithCancel(ctx)
	overdue := time.AfterFunc(replyTime, func() {
		t.outrun(waiting)
		giveUp()
	})
	seq, rev, err := t.member.Publish(waiting, s.id, lease, e.Values)
	overdue.Stop()
	giveUp()
	if errors.Is(err, sdk.ErrUnknownOutcome) {
		return t.resolve(ctx, s)
	}
	if err != nil {
		return 0, err
	}

	if seq != t.delegated+int64(len(e.Values)) { // another publisher is still active
		t.contended = time.Now()
	}
	t.delegated, t.seen = seq, rev
	return seq, nil
}

// outrun makes replyWrites writes on the client's ordinary connection, unless ctx ends first. If they
// finish before an overdue reply arrives, it is the member that is slow, and not the whole cluster.
func (t *Topic) outrun(ctx context.Context) {
	for i := 0; i < replyWrites && ctx.Err() == nil; i++ {
		_, _ = t.client.Grant(ctx, time.Second) // needs no permission and no cleanup
	}
}

// withRoom calls write. If that exceeds a quota, withRoom deletes the receipts, which members leave
// to expire, and calls it again. Publishers read their receipts from the history, so they lose none.
func (t *Topic) withRoom(ctx context.Context, write func() error) error {
	for sweeps := 0; ; sweeps++ {
		err := write()
		if !errors.Is(err, sdk.ErrQuotaExceeded) || errors.Is(err, sdk.ErrUnknownOutcome) || sweeps == maxSweeps {
			return err
		}
		// If the first sweep finds nothing, another publisher may just have made room.
		deleted, failed := t.sweepReceipts(ctx)
		if failed != nil || (deleted == 0 && sweeps > 0) {
			return err
		}
	}
}

// sweepReceipts deletes the receipts that members have written, and returns their number. Each is
// named after its own lease, which distinguishes it from a user's key with the same prefix.
func (t *Topic) sweepReceipts(ctx context.Context) (int, error) {
	r, err := t.client.Get(ctx, t.receipt(""), sdk.WithPrefix(), sdk.WithKeysOnly(), sdk.WithLimit(maxSweptKeys))
	if err != nil {
		return 0, err
	}

	var deletions []sdk.Op
	for _, kv := range r.KVs {
		if kv.Lease != 0 && kv.Key == t.receipt(receiptID(kv.Lease)) {
			deletions = append(deletions, sdk.OpDelete(kv.Key))
		}
	}
	for ops := range slices.Chunk(deletions, maxBatch) {
		if _, err := t.client.Txn(ctx, sdk.Txn{Then: ops}); err != nil {
			return 0, err
		}
	}
	return len(deletions), nil
}

// receiptID returns the ID of the requests that a client sends to a member with the given lease.
func receiptID(lease int64) string { return strconv.FormatInt(lease, 16) }

// forgetOldHistory drops what a restore has made meaningless. The next attempt then reads the tail.
func (t *Topic) forgetOldHistory() {
	history := t.client.History()
	if t.history != "" && t.history != history {
		t.lease, t.contended = 0, time.Time{}
	}
	t.history = history
}

// A memberState is the part of a Topic that only a member uses.
type memberState struct {
	waiting []sdk.KV  // the front of the inbox after the last write
	streak  int       // the number of writes since the last rest
	rested  time.Time // when the time since the last write counts as a rest
}

// appendForClients is like append, for an entry with receipts. Such an entry cannot wait in the
// inbox, so the member alternates between its clients and the inbox.
func (t *Topic) appendForClients(ctx context.Context, first *call, e entry) (int64, error) {
	m := &t.asMember
	m.streak++
	if m.streak > restAfter && !retry.Sleep(ctx, time.Until(m.rested)) {
		return 0, context.Cause(ctx)
	}
	if !time.Now().Before(m.rested) {
		m.streak = 0
	}
	t.serveInbox(ctx)

	began := time.Now()
	seq, err := t.append(ctx, e)
	m.rested = time.Now().Add(min(restLength*time.Since(began), takeoverDelay))
	if seq == 0 && err == nil {
		if first.conflicts++; first.conflicts >= maxMemberConflicts {
			return 0, dispatch.ErrDeclined
		}
	}
	return seq, err
}

// serveInbox moves the entries that the last write saw in the inbox to the log. After a failure,
// their publishers move them.
func (t *Topic) serveInbox(ctx context.Context) {
	waiting := t.asMember.waiting
	t.asMember.waiting = nil
	if len(waiting) == 0 {
		return
	}
	next, err := t.plan(ctx, waiting, "")
	if err != nil || len(next.receipts) == 0 {
		return
	}

	r, err := t.client.Txn(ctx, next.txn)
	if outcome.TooLarge(err) && len(next.receipts) > 1 {
		t.halvings++
	}
	if err == nil && r.Succeeded {
		t.recordRound(next, r)
		t.finish(ctx, next.receipts, r.Results[len(r.Results)-1].Get.KVs)
	}
}

// A clientReceipt is the receipt for one of the calls in an entry.
type clientReceipt struct {
	*dispatch.Receipt
	end int // the number of the entry's messages up to the call's last one
}

// receiptOps returns the operations that write e's receipts and read the front of the inbox. The
// argument before is the sequence number before e's first message.
func (t *Topic) receiptOps(e entry, before int64) (ops []sdk.Op) {
	for _, r := range e.receipts {
		seq := strconv.AppendInt(nil, before+int64(r.end), 10)
		ops = append(ops, sdk.OpPut(t.receipt(r.ID), seq, sdk.WithLease(r.Lease)))
	}
	return append(ops, sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithLimit(maxEntries)))
}
