package registrar

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// This file handles the records that this host left under earlier leases.

// strandedPoll is how often a drain checks whether the stranded leases have ended. Those are the
// leases that were replaced but could not be revoked (leaseHolder.stranded).
const strandedPoll = time.Second

// reclaim adopts the previous process's lease after a reboot, or if the lease file was damaged. A
// cloned machine looks like a rebooted one, so reclaim adopts the lease only if it holds an
// instance at this host's address.
func (rc *reconciler) reclaim(ctx context.Context, desired map[registry.Ref]desiredRecord) error {
	m := rc.lease.file.unverified
	if m == nil || rc.lease.inUse() {
		return nil
	}
	addr, err := rc.nodeAddr()
	if err != nil {
		for _, w := range desired {
			if !w.pending {
				// Some instance does not need the host's address, so do not delay its registration.
				return nil
			}
		}
		return err
	}
	refs := sortedRefs(desired)
	if m.id() != 0 {
		keys, err := rc.lease.keysOf(ctx, m.id())
		if err != nil && !isRejection(err) && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		refs = refsOf(keys)
	}
	for _, ref := range refs {
		rec, ok, err := rc.earlierRecord(ctx, ref)
		if err != nil {
			return err
		}
		local := rec.Instance.Addr == addr ||
			slices.ContainsFunc(rec.Instance.Endpoints, func(e registry.Endpoint) bool { return e.Addr == addr })
		if w := desired[ref]; ok && local && (rec.Lease == m.id() || m.id() == 0 && sameAddresses(&rec.Instance, &w.instance)) {
			rc.rebooted = m.Host != ""
			rc.handle(rc.lease.adoptVerified(rec.Lease))
			return nil
		}
	}
	return nil
}

// earlierRecord returns the stored record of ref. The boolean result is true if the record is
// readable and belongs to an earlier registrar of this node, under a different lease.
func (rc *reconciler) earlierRecord(ctx context.Context, ref registry.Ref) (rec registry.Record, ok bool, err error) {
	err = rc.lease.call(ctx, func(ctx context.Context) error {
		records, err := rc.store.Fetch(ctx, ref)
		rec = records[ref]
		return err
	})
	if err != nil && !isRejection(err) {
		return rec, false, err
	}
	return rec, rec.Lease != 0 && rec.Lease != rc.lease.id && rc.isOwn(&rec.Instance), nil
}

// sameAddresses reports whether two records have the same endpoints. Naming a port does not move it.
func sameAddresses(x, y *registry.Instance) bool {
	return x.Addr == y.Addr && slices.EqualFunc(x.Endpoints, y.Endpoints, func(a, b registry.Endpoint) bool {
		if a.Name == "" || b.Name == "" {
			a.Name = b.Name
		}
		return a.String() == b.String()
	})
}

// removeEarlier removes the records that failed, drained or forbidden instances still have under
// earlier leases, and returns those instances. It keeps a record whose registrar may still be
// running, such as that of a clone of this host.
func (rc *reconciler) removeEarlier(
	ctx context.Context, desired map[registry.Ref]desiredRecord,
) (removed []registry.Ref, err error) {
	for ref, w := range desired {
		s := rc.instances.get(ref)
		blocked := s.waitsToDisplace() || s.rejection != nil
		forbidden := s.rejection != nil && s.rejection.forbidden
		if s.stored != nil || !blocked || (!w.failed && !rc.lease.draining && !forbidden) {
			continue
		}
		rec, ok, err := rc.earlierRecord(ctx, ref)
		if err != nil {
			return nil, err
		}
		// The lock on the lease file shows that an earlier registrar at this address has exited. A stranded
		// lease was this registrar's own.
		exited := (rc.lease.file.Path != "" && sameAddresses(&rec.Instance, &w.instance)) ||
			slices.Contains(rc.lease.stranded, rec.Lease)
		if !ok || (!exited && !rc.lease.missedRenewal(ctx, rec.Lease)) {
			continue
		}
		err = rc.lease.call(ctx, func(ctx context.Context) error {
			return rc.store.Deregister(ctx, removal.Deregistered, rec.Lease, ref)
		})
		if isRejection(err) {
			// The attempt to register the instance will report the reason for the rejection.
			continue
		}
		if err != nil {
			return nil, err
		}
		rc.logger.Warn("removed the previous process's registration of an instance "+
			"that is now failing, drained or forbidden", "instance", ref.String())
		rc.removedEarlier.Store(rc.lease.draining)
		rc.instances.edit(ref).conflict = nil
		removed = append(removed, ref)
	}
	return removed, nil
}
