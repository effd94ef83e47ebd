package registry

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/sdk"
)

// ErrRemoved reports that a failing status or a drain could not be stored, and that the instances
// were deleted instead to take them out of traffic. Such an error also matches sdk.ErrNoSpace.
//
// Members reserve space above the quota for health, drains and overrides. This error occurs only
// when that reserve is used up too, or if the server is etcd, which has none. Registrars register
// the instances again once the store has free space. If the refused write was an override, it must
// then be set again.
var ErrRemoved = errors.New("removed from the registry instead, until the store has free space")

// preferRemoved returns the more informative of two errors from a full store; a may be nil.
func preferRemoved(a, b error) error {
	if errors.Is(a, ErrRemoved) {
		return a
	}
	return b
}

// grantForOperator grants the lease of an override or a note. If the store is full, it retries with
// a lease ID that may use the space reserved above the quota.
func grantForOperator(ctx context.Context, op Operator, ttl time.Duration) (sdk.Lease, error) {
	lease, err := op.Grant(ctx, ttl)
	if !errors.Is(err, sdk.ErrNoSpace) {
		return lease, err
	}
	for range maxAttempts {
		lease, err = op.Grant(ctx, ttl, sdk.WithLeaseID(keyspace.ReserveLeaseID(rand.Uint32())))
		if !errors.Is(err, sdk.ErrLeaseExists) {
			break
		}
	}
	return lease, err
}

// writeWhenFull stores as much as possible of a batch that the store has refused for lack of space.
// A full store rejects any transaction that adds an instance, so writeWhenFull writes only the
// instances that are already registered.
func (r *Registry) writeWhenFull(ctx context.Context, lease int64, items []write, refused error) (conflicts []error, err error) {
	refs := make([]Ref, len(items))
	for k := range items {
		refs[k] = items[k].ref
	}
	records, err := r.Fetch(ctx, refs...)
	if err != nil {
		return nil, errors.Join(refused, err)
	}
	var registered []write
	var notServing []Record
	for _, w := range items {
		rec := records[w.ref]
		if rec.Rev == 0 {
			continue
		}
		if err := w.takeOver(&rec, lease); err != nil {
			conflicts = append(conflicts, err)
			continue
		}
		w.encode()
		registered = append(registered, w)
		if !Effective(&w.in, w.health, nil, false).Serving() {
			notServing = append(notServing, rec)
		}
	}
	complete := len(registered)+len(conflicts) == len(items)
	more, err := r.write(ctx, lease, registered)
	conflicts = append(conflicts, more...)
	if len(registered) == 1 && errors.Is(err, sdk.ErrQuotaExceeded) {
		if w, ok := statusOnly(registered[0], records[registered[0].ref]); ok {
			more, err = r.write(ctx, lease, []write{w})
			conflicts, complete = append(conflicts, more...), false
		}
	}
	switch {
	case errors.Is(err, sdk.ErrNoSpace):
		_, err = r.removeInstead(ctx, notServing, refused)
	case err == nil && !complete:
		err = refused
	}
	return conflicts, err
}

// statusOnly returns a write that updates only the state and health of the stored record, taking
// them from w. It is the fallback when the complete new record exceeds a quota. It returns false if
// the stored record and w have different endpoints.
func statusOnly(w write, stored Record) (write, bool) {
	same := func(a, b Endpoint) bool { return a.String() == b.String() }
	if stored.Err != nil || !slices.EqualFunc(stored.Instance.Endpoints, w.in.Endpoints, same) {
		return w, false
	}
	stored.Instance.State, stored.Instance.Epoch = w.in.State, w.in.Epoch
	w.in = stored.Instance
	w.encode()
	return w, true
}

// removeFailed deletes the unhealthy instances among refs, after the store has refused their health
// records.
func (r *Registry) removeFailed(ctx context.Context, lease int64, refs []Ref, health map[Ref]Health, refused error) error {
	var failed []Record
	for _, ref := range refs {
		if !health[ref].Status.Serving() {
			failed = append(failed, Record{Ref: ref, Lease: lease})
		}
	}
	_, err := r.removeInstead(ctx, failed, refused)
	return err
}

// removeDrained deletes an instance after the store has refused to save the instance's override.
func removeDrained(ctx context.Context, store Store, ref Ref, refused error) (int64, error) {
	r := New(Config{Store: store})
	rec, ok, err := r.Get(ctx, ref)
	if err != nil {
		return 0, errors.Join(refused, err)
	}
	if !ok {
		if old, err := store.Get(ctx, ref.OverrideKey()); err != nil || len(old.KVs) > 0 {
			return 0, errors.Join(refused, err) // the drain of a stopped instance was not extended
		}
		return 0, fmt.Errorf("%w: %s", ErrNotRegistered, ref)
	}
	return r.removeInstead(ctx, []Record{rec}, refused)
}

// removeDrainedNode deletes a node's instances after the store has refused to save the node's
// override.
func removeDrainedNode(ctx context.Context, store Store, node string, refused error) (int64, error) {
	r := New(Config{Store: store, Workers: true})
	records, _, err := r.List(ctx, "", "")
	if err != nil {
		return 0, errors.Join(refused, err)
	}
	return r.removeInstead(ctx, slices.DeleteFunc(records, func(rec Record) bool { return rec.Instance.Node != node }), refused)
}

// removeInstead deletes instances after the store has refused to update them. It deletes an
// instance only if it is still attached to the lease in its record. The transactions contain no
// puts, so a full store accepts them. The marker keys (see Ref.heldKey) stay, so that lease
// renewals report the loss.
//
// It returns the revision of the last transaction, and an error that wraps the argument "refused".
// If all deletes succeeded, the error also wraps ErrRemoved.
func (r *Registry) removeInstead(ctx context.Context, records []Record, refused error) (int64, error) {
	if simbug.On(simbug.FullStoreFreezes) {
		return 0, refused
	}
	if len(records) == 0 {
		return 0, refused
	}
	byLease := map[int64][]Ref{}
	for _, rec := range records {
		byLease[rec.Lease] = append(byLease[rec.Lease], rec.Ref)
	}
	store := &Noted{Store: r.cfg.Store}
	plain := New(Config{Store: store, MaxOps: r.cfg.MaxOps})
	var failures []error
	for lease, refs := range byLease {
		failures = append(failures, plain.Deregister(ctx, lease, refs...))
	}
	if err := errors.Join(failures...); err != nil {
		return 0, errors.Join(refused, err)
	}
	what := records[0].Ref.String()
	if len(records) > 1 {
		what = fmt.Sprintf("%s and %d more", what, len(records)-1)
	}
	return store.Rev, fmt.Errorf("%w: %s: %w", refused, what, ErrRemoved)
}
