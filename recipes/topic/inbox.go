package topic

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// Competing publishers use an inbox instead of retrying after conflicts. Each one puts an entry
// under inbox/. The publisher that finds the inbox empty appends all entries to the log in one
// transaction (see sequence.go). Each of the others watches for its receipt, a key that reports the
// outcome of its entry. The transaction is conditional, so any publisher may safely run it. A
// publisher that dies therefore delays the others only by takeoverDelay.

const (
	// Publications that exceed these limits do not go through the inbox.
	maxEntryValues = 30
	maxEntryBytes  = 16 << 10

	// contentionTime is how long a publisher keeps using the inbox after it last saw another
	// publisher.
	contentionTime = time.Second
	// entryTTL bounds how long an inbox entry stays in the store after its publisher has died.
	entryTTL = 10 * time.Second
	// takeoverDelay is how long a publisher waits for another publisher to move its inbox entry to
	// the log. After that, the waiting publisher moves the entry itself. The delay grows by
	// takeoverDelayPerEntry for each entry in the inbox, so that the publishers do not all take
	// over at once.
	takeoverDelay         = 250 * time.Millisecond
	takeoverDelayPerEntry = 20 * time.Millisecond
	// withdrawTime bounds the time spent on finding out whether an inbox entry was published.
	withdrawTime = 10 * time.Second
)

// The value of a receipt is the sequence number of the entry's last message, or one of these
// constants.
const (
	yourTurn  = "turn"
	withdrawn = "withdrawn"
)

// Versions of the entry format.
const (
	entryVersion = 1
	// sizedEntryVersion has the same fields. Publishers of 0.9.0 store it for a size limit.
	sizedEntryVersion = 2
)

// entry is a batch of messages that have no sequence numbers yet.
type entry struct {
	Version  int      `json:"version"`
	Values   [][]byte `json:"values"`
	Lease    int64    `json:"lease,omitempty"` // lease of the messages
	MaxCount int64    `json:"max_count,omitempty"`
	MaxBytes int64    `json:"max_bytes,omitempty"`

	direct   bool            // the entry begins with a call that is too large for the inbox
	receipts []clientReceipt // set if a member publishes the entry for its clients
}

// parseEntry decodes an inbox entry, and reports whether this release can publish it.
func parseEntry(kv sdk.KV) (e entry, ok bool) {
	err := json.Unmarshal(kv.Value, &e)
	return e, err == nil && (e.Version == entryVersion || e.Version == sizedEntryVersion) && e.fitsInbox()
}

func (e entry) size() (n int64) {
	for _, v := range e.Values {
		n += int64(len(v))
	}
	return n
}

func (e entry) fitsInbox() bool {
	return !e.direct && len(e.Values) <= maxEntryValues && e.size() <= maxEntryBytes
}

func (t *Topic) inbox() string            { return t.prefix + "inbox/" }
func (t *Topic) receipt(id string) string { return t.prefix + "receipts/" + id }

// entryLease returns the lease for entries and their receipts. It is never renewed.
func (t *Topic) entryLease(ctx context.Context) (int64, error) {
	if t.lease == 0 || time.Since(t.granted) > entryTTL/2 {
		began := time.Now()
		l, _, err := outcome.Do(ctx, func() (sdk.Lease, error) { return t.client.Grant(ctx, entryTTL) })
		if err != nil {
			return 0, err
		}
		t.lease, t.granted, t.writeTime = l.ID, began, time.Since(began)
	}
	return t.lease, nil
}

// submit publishes e through the inbox and returns the number of its last message. It returns 0
// and no error if e was not published and should be tried again.
func (t *Topic) submit(ctx context.Context, e entry) (int64, error) {
	value, err := json.Marshal(e)
	if err != nil {
		return 0, err
	}
	lease, err := t.entryLease(ctx)
	if err != nil {
		return 0, err
	}
	s := submission{id: fmt.Sprintf("%013x-%016x", t.seen, rand.Uint64()), lease: lease, since: t.seen, hasTurn: true}
	r, err := t.client.Txn(ctx, sdk.Txn{Then: []sdk.Op{
		sdk.OpPut(t.inbox()+s.id, value, sdk.WithLease(lease)),
		sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithCountOnly()),
	}})
	switch {
	case err == nil:
		var seq int64
		entries := r.Results[1].Get.Count
		s.since, s.hasTurn, t.seen = r.Header.Revision, entries == 1, r.Header.Revision
		if seq, err = t.awaitReceipt(ctx, s.id, entries); seq > 0 {
			return seq, nil
		}
	case errors.Is(err, sdk.ErrLeaseNotFound):
		t.lease = 0
		return 0, nil
	case errors.Is(err, sdk.ErrTooManyRequests) && retry.Sleep(ctx, 50*time.Millisecond):
		return 0, nil
	case !errors.Is(err, sdk.ErrUnknownOutcome):
		return 0, err
	}
	if seq, err := t.resolve(ctx, s); seq > 0 || err != nil {
		return seq, err
	}
	if err == nil || sdk.IsTransient(err) || errors.Is(err, context.DeadlineExceeded) {
		return 0, nil
	}
	return 0, err
}

// A submission is an entry that another publisher or a member may append to the log.
type submission struct {
	id    string
	lease int64 // the lease of the entry and its receipt
	since int64 // a revision before that of the receipt
	// hasTurn is set if other publishers may be waiting for this one to move their entries.
	hasTurn bool
}

// resolve withdraws a submission that has no receipt yet. Its results are those of submit.
func (t *Topic) resolve(ctx context.Context, s submission) (int64, error) {
	seq, err := t.withdraw(ctx, s)
	if err != nil {
		err = fmt.Errorf("%w: %w", sdk.ErrUnknownOutcome, errors.Join(context.Cause(ctx), err))
		return 0, &unresolved{err, func(ctx context.Context) (int64, error) { return t.resolve(ctx, s) }}
	}
	if seq > 0 {
		return seq, nil
	}
	return 0, context.Cause(ctx)
}

// awaitReceipt waits for the receipt of the inbox entry with the given ID. It returns the sequence
// number in the receipt, or 0 if the outcome is unknown. The last argument is the size of the
// inbox, in entries, just after this entry was added.
func (t *Topic) awaitReceipt(ctx context.Context, id string, entries int64) (seq int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, entryTTL/2)
	var watching sync.WaitGroup
	defer watching.Wait()
	defer cancel()
	since, gone := t.seen, false
	if entries == 1 {
		if seq, gone, err = t.sequence(ctx, id); seq > 0 || err != nil {
			return seq, err
		}
	}
	t.contended = time.Now()
	receipts := make(chan sdk.KV)
	watching.Go(func() {
		defer close(receipts)
		for b, err := range t.client.Watch(ctx, t.receipt(id), sdk.WithRev(since+1), sdk.WithFilterDelete()) {
			if err != nil {
				return
			}
			select {
			case receipts <- b.Events[len(b.Events)-1].KV:
			case <-ctx.Done():
				return
			}
		}
	})
	for {
		select {
		case kv, ok := <-receipts:
			if !ok {
				return 0, nil
			}
			if seq, err := strconv.ParseInt(string(kv.Value), 10, 64); err == nil {
				t.seen, t.contended = kv.ModRevision, time.Now()
				return seq, nil
			}
		case <-time.After(takeoverDelay + time.Duration(entries)*takeoverDelayPerEntry):
			if gone {
				return 0, nil
			}
		}
		if seq, gone, err = t.sequence(ctx, id); seq > 0 || err != nil {
			return seq, err
		}
	}
}

// withdraw ensures that s is not published from now on. If it was already published, withdraw returns
// the sequence number of its last message.
func (t *Topic) withdraw(ctx context.Context, s submission) (int64, error) {
	ctx, cancel := ctxutil.Context(ctx, ctxutil.Grace)
	defer cancel()
	ctx, cancel = context.WithTimeout(ctx, withdrawTime)
	defer cancel()
	// Revoking the lease deletes the entry, and makes any request that is still in flight fail.
	t.lease = 0
	_, err := outcome.Retry(ctx, func() (struct{}, error) { return struct{}{}, t.client.Revoke(ctx, s.lease) })
	if err != nil && !errors.Is(err, sdk.ErrLeaseNotFound) {
		return 0, err
	}

	// Write a final value to the entry's receipt key. The watch below reads the changes of that
	// key, and stops when it reaches this value.
	lease, err := t.entryLease(ctx)
	if err != nil {
		return 0, err
	}
	defer func() {
		t.lease = 0
		_ = t.client.Revoke(ctx, lease) // on failure, the lease expires
	}()
	var r sdk.TxnResult
	err = t.withRoom(ctx, func() (err error) {
		r, _, err = outcome.WaitTxn(ctx, t.client, sdk.Txn{Then: []sdk.Op{
			sdk.OpPut(t.receipt(s.id), []byte(withdrawn), sdk.WithLease(lease)),
			sdk.OpGet(t.inbox(), sdk.WithPrefix(), sdk.WithLimit(1)),
		}})
		return err
	})
	if err != nil {
		return 0, err
	}

	successor := r.Results[1].Get.KVs
	for b, err := range t.client.Watch(ctx, t.receipt(s.id), sdk.WithRev(s.since+1), sdk.WithFilterDelete()) {
		if err != nil {
			return 0, err
		}
		for _, e := range b.Events {
			seq, err := strconv.ParseInt(string(e.KV.Value), 10, 64)
			if err != nil && string(e.KV.Value) != withdrawn {
				s.hasTurn = true
				continue
			}
			if s.hasTurn && len(successor) > 0 {
				t.finish(ctx, nil, successor)
			}
			return seq, nil
		}
	}
	return 0, context.Cause(ctx)
}
