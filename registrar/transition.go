package registrar

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// This file carries the instances from one lease to the next.

// formerLease is a lease that the registrar has given up and has yet to clean up.
type formerLease struct {
	id   int64
	refs []registry.Ref // the instances known to be attached to the lease
	// revoke says whether to revoke the lease. It is false if the cluster was restored or replaced
	// after the lease was granted, because the lease ID may now belong to another client.
	revoke bool
}

// handle updates what the reconciler knows about the store after a change of the lease.
func (rc *reconciler) handle(e leaseEvent) {
	if e.former != 0 {
		refs := sortedRefs(rc.instances.stored())
		rc.former = formerLease{id: e.former, refs: refs, revoke: e.change == leaseReplaced}
	}

	switch e.change {
	case leaseUnchanged:
	case leaseAdopted:
		rc.synced = false
	case leaseGranted, leaseReplaced:
		rc.instances.forgetStored()
		rc.synced, rc.readRev = false, 0
		rc.retryRejected()
	case leaseLost, leaseShared:
		rc.instances.forgetStored()
	}
}

// ensureLease obtains a lease if there is none. If a renewal is due, it renews the lease and
// verifies its keys. While the renewal is slow, it calls meanwhile at intervals.
func (rc *reconciler) ensureLease(ctx context.Context, now func() time.Time, meanwhile func()) error {
	if rc.lease.id == 0 {
		event, err := rc.lease.grant(ctx, now())
		rc.handle(event)
		return err
	}
	if !rc.lease.isDue(now()) {
		return nil
	}

	pending, err := rc.lease.beginRenewal(ctx, now())
	if err != nil {
		return err
	}
	for pending.outlasts(reportEvery) {
		meanwhile()
	}
	if err := rc.lease.finishRenewal(pending); err != nil {
		return err
	}
	rc.lease.updateFile()

	if !rc.synced {
		return nil // there is no need to verify the keys: all records are about to be read
	}
	if rc.auditMatches() {
		rc.postponeResync(now())
		return nil
	}
	return rc.verify(ctx)
}

// replaceLease obtains a new lease. It moves only those instances to the new lease whose desired
// state is not known yet. The method reconcile moves the others later. If the grant fails, the
// registrar keeps the old lease.
func (rc *reconciler) replaceLease(
	ctx context.Context, desired map[registry.Ref]desiredRecord, now func() time.Time,
) error {
	stored := rc.instances.stored()
	event, err := rc.lease.replace(ctx, now())
	if err != nil {
		return err
	}
	rc.handle(event)

	for _, ref := range rc.former.refs {
		in, err := registry.DecodeInstance(ref, []byte(stored[ref].encoded))
		if err != nil || !desired[ref].pending {
			continue
		}
		reg := registry.Registration{Instance: in, Health: stored[ref].health}
		err = rc.lease.call(ctx, func(ctx context.Context) error {
			_, err := rc.store.Register(ctx, rc.lease.id, reg)
			return err
		})
		if _, err = registry.Conflicts(err); err != nil && !isRejection(err) {
			return err
		}
	}
	return nil
}

// retireFormer removes the instances that are attached to the replaced lease and are no longer
// desired. On error they are left to expire.
func (rc *reconciler) retireFormer(ctx context.Context, desired map[registry.Ref]desiredRecord) {
	former := rc.former
	rc.former = (formerLease{})
	if former.id == 0 || former.id == rc.lease.id {
		return
	}
	if former.revoke {
		// Deregister first, because a revocation alone would look like a crash.
		removed := slices.DeleteFunc(slices.Clone(former.refs), func(ref registry.Ref) bool {
			_, wanted := desired[ref]
			return wanted
		})
		if len(removed) > 0 {
			_ = rc.lease.callBatch(ctx, len(removed), func(ctx context.Context) error {
				return rc.store.Deregister(ctx, removal.Deregistered, former.id, removed...)
			})
		}
		if rc.lease.call(ctx, func(ctx context.Context) error { return rc.store.Revoke(ctx, former.id) }) == nil {
			return
		}
	}
	keys, _ := rc.lease.keysOf(ctx, former.id)
	unwanted := map[registry.Ref]bool{}
	for _, ref := range slices.Concat(former.refs, refsOf(keys)) {
		if _, wanted := desired[ref]; !wanted {
			unwanted[ref] = true
		}
	}
	_ = rc.lease.callBatch(ctx, 50*min(len(unwanted), 10), func(ctx context.Context) error {
		for ref := range unwanted {
			records, _ := rc.store.Fetch(ctx, ref)
			if in := records[ref].Instance; rc.isOwn(&in) && !rc.awaits(in.Source) {
				_ = rc.store.Deregister(ctx, removal.Deregistered, former.id, ref)
			}
		}
		return nil
	})
}

// leave deregisters all instances and revokes the lease. If it fails, the lease is left to expire.
func (rc *reconciler) leave(ctx context.Context, cause removal.Cause) error {
	defer rc.lease.setDraining(false) // also records what has become of the lease
	if !rc.lease.inUse() || rc.lease.historyChanged() {
		rc.handle(rc.lease.drop())
		return nil
	}

	refs := sortedRefs(rc.instances.stored())
	if !rc.synced {
		if keys, err := rc.store.Keys(ctx, rc.lease.id); err == nil {
			isOther := func(key string) bool { return !strings.HasPrefix(key, linkstate.Instances) }
			refs = refsOf(slices.DeleteFunc(keys, isOther))
		}
	}
	if len(refs) > 0 {
		// Deregister before revoking. Readers cannot distinguish a revoked lease from an expired
		// one, so a revocation alone would look like a crash.
		_ = rc.store.Deregister(ctx, cause, rc.lease.id, refs...)
	}

	event, err := rc.lease.revoke(ctx)
	rc.handle(event)
	return err
}
