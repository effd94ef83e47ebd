package topic

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/sequence"
	"github.com/musterhq/muster/recipes/internal/contest"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// With etcd, and below feature level 6, the store cannot append. The publisher then numbers and trims
// by itself, in a transaction that fails if the tail has changed.

var errNoEvidence = fmt.Errorf("%w: cannot check whether the earlier attempt to publish succeeded, "+
	"because the topic has since been trimmed", sdk.ErrUnknownOutcome)

// compete makes the next attempt of a conditional write, and backs off after a conflict. Its results
// are those of attempt.
func (t *Topic) compete(ctx context.Context, first *call, e entry) (seq int64, err error) {
	if !first.begun {
		first.begun, t.survey = true, survey{}
	}
	began, raw, mod := time.Now(), t.raw, t.mod
	if first.pace.Resumes() {
		err = t.readTail(ctx, first.pace.Starving())
	} else {
		seq, err = t.writeAfterTail(ctx, e)
	}
	if seq > 0 || err != nil {
		return seq, err
	}

	claimed := t.mod != mod && raw != nil && bytes.Equal(t.raw, raw)
	if !first.pace.Lost(ctx, time.Since(began), claimed) {
		return 0, context.Cause(ctx)
	}
	return 0, nil
}

// readTail reads the tail, which is cheaper than a write that fails. It can also claim the tail.
func (t *Topic) readTail(ctx context.Context, claim bool) error {
	ops := []sdk.Op{sdk.OpGet(t.prefix + "tail")}
	if claim {
		ops = slices.Insert(ops, 0, contest.Claim(t.prefix+"tail"))
	}
	r, err := t.client.Txn(ctx, sdk.Txn{Then: ops})
	if err != nil {
		return nil //nolint:nilerr // no message was sent, and the write that follows meets any lasting error
	}
	kv, _ := r.Results[len(ops)-1].Get.First()
	return t.recordTail(kv, r.Header.Revision)
}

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

// writeAfterTail tries to publish after the last known tail, and returns the sequence number of the
// last message. It returns 0 if the tail has moved.
func (t *Topic) writeAfterTail(ctx context.Context, e entry) (int64, error) {
	e, err := t.prepareCut(ctx, e)
	if err != nil {
		return 0, err
	}

	before, nonce := t.tail.Seq, rand.Uint32()
	next, _ := t.tail.add(e)
	record := sequence.Tail(next).AppendTo(nil)
	txn := sdk.Txn{
		If:   t.tailUnchanged(),
		Then: t.advance(next, record),
		Else: []sdk.Op{
			sdk.OpGet(t.prefix + "tail"),
			sdk.OpGet(t.log(before+1)+"-", sdk.WithPrefix(), sdk.WithKeysOnly()),
		},
	}
	if t.mod == 0 { // messages that have lost their tail must not be followed by lower numbers
		txn.If = append(txn.If, sdk.CmpMod(t.log(1), "=", 0).WithRange(t.log(sequence.MaxNumber+1)))
	}
	for i, v := range e.Values {
		txn.Then = append(txn.Then, sdk.OpPut(t.key(before+1+int64(i), nonce), v, sdk.WithLease(e.Lease)))
	}
	return t.commit(ctx, appending{txn, next, record, before, t.key(before+1, nonce), t.seen, t.tailHistory}, false)
}

// An appending is a transaction that appends one entry to the log.
type appending struct {
	txn    sdk.Txn
	tail   tail
	record []byte // the stored form of tail
	before int64  // the sequence number before the entry's first message
	key    string // of that message
	// The revision at which the previous tail was seen, or 0, and its history ID.
	seen    int64
	history string
}

// commit sends a's transaction until its outcome is known. Its results are those of writeAfterTail.
// The argument wasSent reports whether an earlier try may have been executed.
func (t *Topic) commit(ctx context.Context, a appending, wasSent bool) (int64, error) {
	r, doubt, err := outcome.Txn(ctx, t.client, a.txn)
	doubt = doubt || wasSent
	if doubt && (errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, sdk.ErrLeaseNotFound)) {
		// The refusal says nothing of the earlier try. That can no longer succeed once the tail has
		// changed. A claim changes it, except in a full store.
		_, _ = t.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{contest.Claim(t.prefix + "tail")}})
		check, failed := t.client.Txn(ctx, sdk.Txn{If: a.txn.If, Else: a.txn.Else})
		if failed == nil && !check.Succeeded {
			r, err = check, nil
		}
	}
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
		t.tailHistory = cmp.Or(t.tailHistory, t.client.History())
		return a.tail.Seq, nil
	}

	kv, hasTail := r.Results[0].Get.First()
	if !hasTail && t.mod == 0 && !doubt {
		return 0, fmt.Errorf("%w: %s", waitqueue.ErrUnrelated, sequence.DescribeOverrun(t.prefix, 0))
	}
	if err := t.recordTail(kv, r.Header.Revision); err != nil || !doubt {
		return 0, err
	}
	first, there := r.Results[1].Get.First()
	if there && first.Key == a.key { // an earlier try succeeded
		return a.tail.Seq, nil
	}
	switch written, known := t.wasWritten(ctx, a); {
	case written:
		return a.tail.Seq, nil
	case !known && !there && t.tail.Seq > a.before:
		return 0, errNoEvidence
	}
	return 0, nil
}

// wasWritten searches the store's history for a's first message, which may have been deleted. Only the
// tail's first change after a.seen can have written it.
func (t *Topic) wasWritten(ctx context.Context, a appending) (written, known bool) {
	if a.seen == 0 || a.seen >= t.seen || a.history != t.client.History() {
		return false, false
	}
	ctx, cancel := context.WithTimeout(ctx, clientinfo.Timeout(t.client.Conn()))
	defer cancel()
	for b, err := range t.client.Watch(ctx, t.prefix+"tail", sdk.WithRev(a.seen+1)) {
		if err == nil && len(b.Events) > 0 {
			r, err := t.client.Get(ctx, a.key, sdk.WithRev(b.Events[0].KV.ModRevision), sdk.WithCountOnly())
			return r.Count > 0, err == nil
		}
	}
	return false, false
}
