package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// This file serves `muster agent`, whose host record names the registrar's lease. For the agent,
// the registrar also holds a lease while there are no services. Such a lease is called spare. A
// spare lease has never had keys, so it is not listed in the status and not adopted by the next
// process, and a failure to renew it is not an error.

// updateSpare decides whether the lease is spare, given whether any instance is desired.
func (rc *reconciler) updateSpare(wanted bool) {
	switch {
	case rc.lease.spare && wanted:
		rc.synced, rc.failures, rc.retryAt = false, 0, time.Time{}
		rc.handle(rc.lease.endSpare())
	case !wanted:
		rc.lease.beginSpare()
	}
}

// holdSpare grants or renews the spare lease if that is due, and returns when it is next due.
func (rc *reconciler) holdSpare(ctx context.Context, now func() time.Time) time.Time {
	if rc.retryAt.After(now()) {
		return rc.retryAt
	}

	event, err := rc.lease.keepSpare(ctx, now)
	rc.handle(event)
	if err != nil {
		rc.failures++
		rc.retryAt = now().Add(rc.backoff(rc.failures))
		return rc.retryAt
	}
	rc.failures = 0
	return rc.lease.renewAt
}

// publishLease passes the lease and the host's address to the agent.
func (r *Registrar) publishLease() {
	h, failures := r.reconciler.lease, r.reconciler.failures
	failing := failures > 0 && h.isDue(time.Now())
	if r.onHeld != nil && !failing {
		r.onHeld(h.id)
	}
	if r.observe == nil {
		return
	}

	spec := r.Config().Node.Addr
	switch {
	case !isAddrSpec(spec):
		r.hostAddr, r.hostSpec = spec, spec
	case r.resolved[spec] != "":
		r.hostAddr, r.hostSpec = r.resolved[spec], spec
	case h.id != 0 && failures == 0 && (spec != r.hostSpec || time.Since(r.hostAddrAt) > addressAge):
		// Resolving may call the store, so it is tried only while the store responds.
		// On error the previous address is kept, as it is for services.
		if addr, err := r.resolver.resolve(spec); err == nil {
			r.hostAddr, r.hostSpec, r.hostAddrAt = addr, spec, time.Now()
		}
	}
	r.observe(hostrecord.Lease{
		ID: h.id, Renewals: h.renewals, Failing: failing, Addr: r.hostAddr,
		Draining: h.draining, Epoch: h.epoch, FormerNode: h.file.former.Owner, FormerID: h.file.former.id(),
		Revisions: h.hostRevisions(), NodeChanges: r.nodeChanges.Load(),
		Copied: h.file.copied, History: h.history.String(),
	})
}
