package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/client/dispatch"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// maxBatch limits the messages of one Publish. Members allow 128 operations per transaction by
// default.
const maxBatch = 100

// Publish appends messages atomically and returns the sequence number of the last one. It blocks
// until they are committed. It returns [ErrTooMany] for more than 100 messages. After
// sdk.ErrUnknownOutcome the messages may have been published.
//
// Concurrent calls on one Topic share transactions, so goroutines should share the Topic.
func (t *Topic) Publish(ctx context.Context, values ...[]byte) (int64, error) {
	return t.publish(ctx, nil, values)
}

// publish is a [dispatch.Publisher]. The receipt is nil unless a member publishes for a client.
func (t *Topic) publish(ctx context.Context, receipt *dispatch.Receipt, values [][]byte) (int64, error) {
	if len(values) > maxBatch {
		return 0, t.describe(fmt.Errorf("%w: %d; publish %d at most", ErrTooMany, len(values), maxBatch))
	}
	caller, known := clientinfo.Caller(ctx, t.client.Conn())
	seq, err := t.do(&call{ //nolint:contextcheck // the call holds ctx, because another goroutine may write it
		ctx: ctx, values: values, size: entry{Values: values}.size(), done: make(chan struct{}),
		caller: caller, alone: !known || len(values) == 0, receipt: receipt,
	})
	return seq, t.describe(err)
}

// An unresolved is the error of an attempt whose outcome is unknown. It matches
// sdk.ErrUnknownOutcome.
type unresolved struct {
	error
	// resolve continues to find out the outcome. Its results are those of the attempt.
	resolve func(context.Context) (int64, error)
}

func (u *unresolved) Unwrap() error { return u.error }

// attempt tries once to publish e, which begins with the messages of the call first. It returns the
// sequence number of e's last message, or 0 and no error if e should be tried again.
func (t *Topic) attempt(ctx context.Context, first *call, e entry) (seq int64, err error) {
	if len(e.Values) == 0 {
		return t.tail.Seq, nil
	}
	if !first.begun {
		first.begun, t.survey = true, survey{}
	}
	t.forgetOldHistory()
	err = t.withRoom(ctx, func() (err error) {
		seq, err = t.route(ctx, first, e)
		return err
	})
	return seq, err
}

// route sends e to a member, to the inbox or straight to the log. Its results are those of attempt.
func (t *Topic) route(ctx context.Context, first *call, e entry) (seq int64, err error) {
	competes := e.receipts == nil && t.isContended()
	if competes && e.size() <= dispatch.MaxMessageBytes && clientinfo.Allowed(ctx, t.client.Conn()) {
		if seq, err = t.delegate(ctx, e); !errors.Is(err, dispatch.ErrDeclined) {
			return seq, err
		}
	}

	if t.maxAge > 0 {
		grain := max(t.maxAge/10, time.Second)
		if e.Lease, err = t.leases.Lease(ctx, len(e.Values), t.maxAge, grain); err != nil {
			return 0, err
		}
	}
	if e.receipts != nil {
		return t.appendForClients(ctx, first, e)
	}
	if competes && e.fitsInbox() {
		seq, err = t.submit(ctx, e)
		first.conflicts = 0
		if outcome.TooLarge(err) && !errors.Is(err, sdk.ErrUnknownOutcome) {
			first.direct, err = true, nil
		}
	} else if seq, err = t.append(ctx, e); seq == 0 && err == nil {
		// One conflict does not indicate contention. It only shows that another client has
		// published since this client's last call.
		if first.conflicts++; first.conflicts > 1 {
			t.contended = time.Now()
		}
	}

	// If the write certainly failed because the lease has expired, the next attempt gets a new one.
	if errors.Is(err, sdk.ErrLeaseNotFound) && !errors.Is(err, sdk.ErrUnknownOutcome) {
		return 0, nil
	}
	return seq, err
}

func (t *Topic) isContended() bool { return time.Since(t.contended) < contentionTime }

func (t *Topic) tailUnchanged() []sdk.Cmp {
	same := []sdk.Cmp{sdk.CmpMod(t.prefix+"tail", "=", t.mod)}
	// Compare the value too: after a restore, a different tail may have the same revision.
	if t.raw != nil {
		same = append(same, sdk.CmpValue(t.prefix+"tail", "=", t.raw))
	}
	return same
}

// advance returns the operations that store the new tail and delete the messages before next.Cut.
// The deletion begins at the previous cut, because it would otherwise visit every message that has
// been deleted since the last compaction.
func (t *Topic) advance(next tail, record []byte) []sdk.Op {
	ops := []sdk.Op{sdk.OpPut(t.prefix+"tail", record)}
	if next.Cut > max(t.tail.Cut, 1) {
		ops = append(ops, sdk.OpDelete(t.log(t.tail.Cut), sdk.WithRange(t.log(next.Cut))))
	}
	return ops
}

// recordTail remembers the tail that was read at revision rev. kv is empty if the topic has no tail
// yet.
func (t *Topic) recordTail(kv sdk.KV, rev int64) (err error) {
	var now tail
	if kv.Key != "" {
		if now, err = parseTail(kv); err != nil {
			return err
		}
	}

	// Keep the known marks if they are better, provided that they describe the same log.
	history := t.client.History()
	continues := kv.CreateRevision == t.created && history == t.tailHistory && now.Seq >= t.tail.Seq
	if continues && (t.survey.measured || (len(now.Marks) == 0 && history != "")) {
		now.Marks = slices.Compact(slices.Concat(t.tail.Marks, now.marksAfter(t.tail.Seq)))
	}
	t.tail, t.mod, t.raw, t.seen = now, kv.ModRevision, kv.Value, rev
	t.created, t.tailHistory, t.foreign = kv.CreateRevision, history, now.Seq
	return nil
}

// append tries to publish after the last known tail, and returns the sequence number of the last
// message. It returns 0 if the tail has moved or other publishers are waiting in the inbox.
func (t *Topic) append(ctx context.Context, e entry) (int64, error) {
	e, err := t.prepareCut(ctx, e)
	if err != nil {
		return 0, err
	}

	before, nonce := t.tail.Seq, rand.Uint32()
	next, _ := t.tail.add(e)
	record, err := json.Marshal(next)
	if err != nil {
		return 0, err
	}
	txn := sdk.Txn{
		If:   t.tailUnchanged(),
		Then: t.advance(next, record),
		Else: []sdk.Op{
			sdk.OpGet(t.prefix + "tail"),
			sdk.OpGet(t.log(before+1)+"-", sdk.WithPrefix(), sdk.WithKeysOnly()),
			sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithCountOnly()),
		},
	}
	// Fail if the inbox has entries, so that they are published first and do not starve.
	if !e.direct && e.receipts == nil {
		txn.If = append(txn.If, sdk.CmpCreate(t.inbox(), "=", 0).WithPrefix())
	}
	for i, v := range e.Values {
		txn.Then = append(txn.Then, sdk.OpPut(t.key(before+1+int64(i), nonce), v, sdk.WithLease(e.Lease)))
	}
	if e.receipts != nil {
		txn.Then = append(txn.Then, t.receiptOps(e, before)...)
	}
	return t.commit(ctx, appending{txn, next, record, before, nonce, e.receipts != nil}, false)
}

// An appending is a transaction that appends one entry to the log.
type appending struct {
	txn        sdk.Txn
	tail       tail
	record     []byte // the stored form of tail
	before     int64  // the sequence number before the entry's first message
	nonce      uint32
	readsInbox bool // the last operation reads the front of the inbox
}

// commit sends a's transaction until its outcome is known. Its results are those of append. The
// argument wasSent reports whether an earlier try may have been executed.
func (t *Topic) commit(ctx context.Context, a appending, wasSent bool) (int64, error) {
	r, doubt, err := outcome.Txn(ctx, t.client, a.txn)
	doubt = doubt || wasSent
	switch {
	case err != nil && doubt:
		if !errors.Is(err, sdk.ErrUnknownOutcome) {
			err = fmt.Errorf("%w: then %w", sdk.ErrUnknownOutcome, err)
		}
		return 0, &unresolved{err, func(ctx context.Context) (int64, error) { return t.commit(ctx, a, true) }}
	case err != nil:
		return 0, err
	case r.Succeeded:
		t.tail, t.mod, t.raw, t.seen = a.tail, r.Header.Revision, a.record, r.Header.Revision
		if a.readsInbox {
			t.asMember.waiting = r.Results[len(r.Results)-1].Get.KVs
		}
		return a.tail.Seq, nil
	}

	kv, _ := r.Results[0].Get.First()
	if err := t.recordTail(kv, r.Header.Revision); err != nil {
		return 0, err
	}
	first, there := r.Results[1].Get.First()
	switch {
	case !doubt:
	case there && first.Key == t.key(a.before+1, a.nonce): // an earlier try succeeded
		return a.tail.Seq, nil
	case !there && t.tail.Seq > a.before:
		return 0, fmt.Errorf("%w: cannot check whether the earlier attempt to publish succeeded, because the topic has since been trimmed", sdk.ErrUnknownOutcome)
	}
	if r.Results[2].Get.Count > 0 {
		t.contended = time.Now()
	}
	return 0, nil
}
