package sdk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/base/retry"
)

// Update reads keys at one revision, calls the function change to edit their values, and writes the
// result in one transaction if no key has been modified meanwhile. Otherwise it starts over, so the
// function may run several times and must have no side effects. Update waits through an outage
// until ctx ends. It returns the revision of the write, or of the read if nothing was changed.
//
// The map values holds the keys that exist. The function may set or delete only the keys that were
// passed to Update. Keys keep their leases. If the function returns an error, Update returns that
// error and has applied nothing.
//
// A change is never applied twice, and never reported as applied if it was not. If the reply to the
// write is lost, Update looks for the write in the keys' history, where Muster keeps a random stamp
// with it. Update returns [ErrUnknownOutcome] if it has no proof either way: if ctx ends first, if
// the history was compacted or replaced by a restore, if the change only creates or only deletes
// keys, or if it finds the same change without any stamp. etcd keeps no stamps, and keys that end
// in a slash get none. After any other error the change was not applied.
//
// Update stores nothing else. It needs read access to keys and write access to those it changes.
func Update(ctx context.Context, c *Client, keys []string, change func(values map[string][]byte) error) (revision int64, err error) {
	if len(keys) == 0 || slices.Contains(keys, "") || change == nil {
		return 0, fmt.Errorf("%w: Update needs a function and at least one key, and no key may be empty", ErrInvalid)
	}
	keys = slices.Compact(slices.Sorted(slices.Values(keys)))
	var last *notApplied
	backoff := retry.Backoff{First: 4 * time.Millisecond, Max: time.Second, Jitter: 1}
	for {
		began := time.Now()
		u := &update{client: c, keys: keys, caller: ctx, stamp: newStamp()}
		revision, err = u.attempt(change) //nolint:contextcheck // it derives one from u.caller
		again, ok := errors.AsType[*notApplied](err)
		if !ok {
			return revision, err
		}
		// When ctx interrupts a request, the request fails with the same error as in an outage. The
		// cluster may be healthy, though, so avoid reporting an outage in that case.
		switch {
		case ctx.Err() != nil && u.rev != 0 && !errors.Is(again.reason, errConflict):
			last = &notApplied{ctx.Err()} // not an outage: the cluster has just answered the read
		case ctx.Err() != nil && last == nil && canceledInFlight(again.reason):
			last = &notApplied{ctx.Err()}
		case ctx.Err() == nil || u.rev != 0 || last == nil:
			last = again
		}
		// Make the delay at least as long as several round trips. Otherwise competing calls would
		// mostly conflict again.
		backoff.Raise(2 * min(time.Since(began), 100*time.Millisecond))
		if !backoff.Wait(ctx) {
			return 0, last.giveUp(ctx)
		}
	}
}

// canceledInFlight reports whether a call was canceled while it waited for a member's response.
func canceledInFlight(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && (e.Endpoint != "" && e.Status.Code() == codes.Canceled || slices.ContainsFunc(e.kinds, canceledInFlight))
}

var errConflict = errors.New("the keys were changed concurrently")

// notApplied is the error of an attempt whose change was not applied and never will be. After this
// error, Update makes a new attempt.
type notApplied struct{ reason error }

func (e *notApplied) Error() string { return e.reason.Error() }

// giveUp returns the error for an Update whose context has ended. The error deliberately does not
// wrap e.reason. That reason concerns a request, and must not suggest that the change might have
// been applied.
func (e *notApplied) giveUp(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); !errors.Is(cause, err) {
		err = fmt.Errorf("%w: %w", err, cause)
	}
	if IsTransient(e.reason) {
		err = fmt.Errorf("%w: %w", ErrUnavailable, err)
	}
	if errors.Is(err, e.reason) {
		return fmt.Errorf("sdk: update not applied: %w", err)
	}
	reason := e.reason.Error()
	if failed, ok := errors.AsType[*Error](e.reason); ok {
		reason = failed.Status.Message()
	}
	return fmt.Errorf("sdk: update not applied: %w; last attempt: %s", err, reason)
}

// The type update holds the state of one attempt by Update.
type update struct {
	client *Client
	keys   []string // sorted
	caller context.Context
	stamp  int64 // identifies the commit

	before  map[string]stampedKV // the keys that existed at revision rev
	rev     int64                // the revision at which the keys were read
	puts    map[string][]byte
	deletes []string
	// probeKey is an existing key that the commit changes, or "" if the commit only creates keys.
	// If the commit's response is lost, this key's history shows the outcome. If the commit was
	// applied, it is the key's first change after revision rev.
	probeKey string
}

func (u *update) attempt(change func(map[string][]byte) error) (int64, error) {
	if u.caller.Err() != nil {
		return 0, &notApplied{u.caller.Err()}
	}
	// Revisions are meaningless after a restore, so cancel all requests if the client switches to a
	// new cluster. The context has no deadline, so Config.Timeout applies to each request.
	ctx, cancel := context.WithCancelCause(mergedContext{u.client.historyContext(), context.WithoutCancel(u.caller)})
	defer cancel(nil)
	defer context.AfterFunc(u.caller, func() { cancel(context.Cause(u.caller)) })()

	var err error
	if u.before, u.rev, err = u.read(ctx, 0); err != nil {
		return 0, startOver(ctx, err)
	}
	if err := u.plan(change); err != nil {
		return 0, err
	}
	if len(u.puts)+len(u.deletes) == 0 {
		return u.rev, nil
	}
	rev, err := u.commit(ctx)
	switch {
	case err == nil:
		return rev, nil
	case errors.Is(err, ErrUnknownOutcome), errors.Is(err, ErrOtherCluster) && !errors.Is(err, ErrUnavailable):
		return u.resolve(ctx, err)
	}
	return 0, startOver(ctx, err)
}

// startOver wraps err in a notApplied, so that Update retries. A permanent error is returned
// unchanged.
func startOver(ctx context.Context, err error) error {
	if errors.Is(err, errConflict) || IsTransient(err) || ctx.Err() != nil {
		return &notApplied{err}
	}
	return err
}

// read returns those of the update's keys that exist at revision rev, and the store's revision. If
// rev is 0, it reads the current state.
func (u *update) read(ctx context.Context, rev int64) (map[string]stampedKV, int64, error) {
	var t Txn
	for _, key := range u.keys {
		t.Then = append(t.Then, OpGet(key, WithRev(rev)))
	}
	request, err := t.request()
	if err != nil {
		return nil, 0, err
	}
	r, err := pb.NewKVClient(u.client.conn).Txn(ctx, request)
	kvs := make(map[string]stampedKV, len(u.keys))
	for _, result := range r.GetResponses() {
		for _, kv := range result.GetResponseRange().GetKvs() {
			kvs[string(kv.GetKey())] = stampedKV{kvFrom(kv), pbwire.Origin(kv, pbwire.StoredOrigin)}
		}
	}
	return kvs, r.GetHeader().GetRevision(), err
}

func (u *update) plan(change func(map[string][]byte) error) error {
	values := make(map[string][]byte, len(u.keys))
	for key, kv := range u.before {
		values[key] = append([]byte{}, kv.Value...)
	}
	if err := change(values); err != nil {
		return err
	}
	for key := range values {
		if _, listed := slices.BinarySearch(u.keys, key); !listed {
			return fmt.Errorf("%w: the function passed to Update set the unlisted key %q; add it to Update's list of keys", ErrInvalid, key)
		}
	}
	u.puts = make(map[string][]byte)
	for _, key := range u.keys {
		old, existed := u.before[key]
		switch value, exists := values[key]; {
		case exists && (!existed || !bytes.Equal(value, old.Value)):
			u.puts[key] = value
		case existed && !exists:
			u.deletes = append(u.deletes, key)
		default:
			continue
		}
		if existed {
			u.probeKey = key
		}
	}
	return nil
}

// commit writes the change, provided that none of the keys has changed since u.rev. Otherwise it
// returns errConflict.
func (u *update) commit(ctx context.Context) (int64, error) {
	// Check the caller's own context, because its cancellation reaches ctx only after a delay.
	if u.caller.Err() != nil {
		return 0, errConflict
	}

	var t Txn
	for _, key := range u.keys {
		t.If = append(t.If, CmpMod(key, "=", u.before[key].ModRevision))
		value, put := u.puts[key]
		switch {
		case put && u.before[key].Lease != 0:
			t.Then = append(t.Then, u.stampedPut(key, value, WithIgnoreLease()))
		case put:
			t.Then = append(t.Then, u.stampedPut(key, value))
		case slices.Contains(u.deletes, key):
			t.Then = append(t.Then, OpDelete(key))
		}
	}

	r, err := u.client.Txn(ctx, t)
	if err == nil && !r.Succeeded {
		err = errConflict
	}
	return r.Header.Revision, err
}
