package registrar

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// This file handles the records that this host left under earlier leases.

// strandedPoll is how often a drain checks whether the stranded leases have ended. Those are the
// leases that were replaced but could not be revoked (agent.stranded).
const strandedPoll = time.Second

// reclaim adopts the previous process's lease after a reboot, or if the lease file was damaged. A
// cloned machine looks like a rebooted one, so reclaim adopts the lease only if it holds an
// instance at this host's address.
func (a *agent) reclaim(ctx context.Context, desired map[registry.Ref]desiredRecord) error {
	m := a.file.unverified
	if m == nil || a.lease != 0 && !a.spare {
		return nil
	}
	addr, err := a.nodeAddr()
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
		keys, err := a.keysOf(ctx, m.id())
		if err != nil && !isRejection(err) && !errors.Is(err, sdk.ErrLeaseNotFound) {
			return err
		}
		refs = refsOf(keys)
	}
	for _, ref := range refs {
		rec, ok, err := a.earlierRecord(ctx, ref)
		if err != nil {
			return err
		}
		local := rec.Instance.Addr == addr ||
			slices.ContainsFunc(rec.Instance.Endpoints, func(e registry.Endpoint) bool { return e.Addr == addr })
		if w := desired[ref]; ok && local && (rec.Lease == m.id() || m.id() == 0 && sameAddresses(&rec.Instance, &w.instance)) {
			a.logger.Info("reclaimed the previous process's lease", "lease", keyspace.FormatLease(rec.Lease))
			a.file.unverified, a.rebooted = nil, m.Host != ""
			a.adoptLease(leaseState{Lease: hex(rec.Lease), History: m.History, Stranded: m.Stranded})
			return nil
		}
	}
	return nil
}

// earlierRecord returns the stored record of ref. The boolean result is true if the record is
// readable and belongs to an earlier registrar of this node, under a different lease.
func (a *agent) earlierRecord(ctx context.Context, ref registry.Ref) (rec registry.Record, ok bool, err error) {
	err = a.call(ctx, func(ctx context.Context) error {
		records, err := a.store.Fetch(ctx, ref)
		rec = records[ref]
		return err
	})
	if err != nil && !isRejection(err) {
		return rec, false, err
	}
	return rec, rec.Lease != 0 && rec.Lease != a.lease && rec.Instance.Owner == a.owner && rec.Instance.Epoch <= a.epoch, nil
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
func (a *agent) removeEarlier(
	ctx context.Context, desired map[registry.Ref]desiredRecord,
) (removed []registry.Ref, err error) {
	for ref, w := range desired {
		_, stored := a.stored[ref]
		blocked := a.conflicts[ref] == registry.StateStarting || a.rejected[ref] != nil
		forbidden := a.rejected[ref] != nil && a.rejected[ref].forbidden
		if stored || !blocked || !w.failed && !a.draining && !forbidden {
			continue
		}
		rec, ok, err := a.earlierRecord(ctx, ref)
		if err != nil {
			return nil, err
		}
		// The lock on the lease file shows that an earlier registrar at this address has exited. A stranded
		// lease was this registrar's own.
		exited := a.file.Path != "" && sameAddresses(&rec.Instance, &w.instance) || slices.Contains(a.stranded, rec.Lease)
		if !ok || !exited && !a.missedRenewal(ctx, rec.Lease) {
			continue
		}
		err = a.call(ctx, func(ctx context.Context) error {
			return a.store.Deregister(ctx, removal.Deregistered, rec.Lease, ref)
		})
		if isRejection(err) {
			// The attempt to register the instance will report the reason for the rejection.
			continue
		}
		if err != nil {
			return nil, err
		}
		a.logger.Warn("removed the previous process's registration of an instance that is now failing, drained or forbidden", "instance", ref.String())
		a.removedEarlier.Store(a.draining)
		delete(a.conflicts, ref)
		removed = append(removed, ref)
	}
	return removed, nil
}

// missedRenewal reports whether another registrar's lease is known to have used up half of its TTL.
// A running registrar renews its lease after a third. The cluster may keep such a lease for minutes
// after it has expired.
func (a *agent) missedRenewal(ctx context.Context, lease int64) bool {
	var info sdk.LeaseInfo
	err := a.call(ctx, func(ctx context.Context) (err error) {
		info, err = a.store.TimeToLive(ctx, lease)
		return err
	})
	return err == nil && hostrecord.MissedRenewal(info.Remaining, info.Granted)
}

// revokeStranded retries revoking the old leases that could not be revoked when they were replaced
// (a.stranded). It forgets the leases that have ended or have no keys left.
func (a *agent) revokeStranded(ctx context.Context) {
	before := len(a.stranded)
	a.stranded = slices.DeleteFunc(a.stranded, func(lease int64) bool {
		err := a.call(ctx, func(ctx context.Context) error { return a.store.Revoke(ctx, lease) })
		return err == nil || errors.Is(err, sdk.ErrLeaseNotFound) || a.isRefusedAndEmpty(ctx, lease, err)
	})
	if len(a.stranded) < before {
		a.save()
	}
}

// isRefusedAndEmpty reports whether the revocation of a lease was refused with err although the
// lease has no keys. That happens to an enrolled agent with the lease that it had before it
// enrolled. Such a lease can be left to expire.
func (a *agent) isRefusedAndEmpty(ctx context.Context, lease int64, err error) bool {
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return false
	}
	keys, err := a.keysOf(ctx, lease)
	return err == nil && len(keys) == 0
}
