package registrar

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/sdk"
)

// This file serves `muster agent`, whose host record names the registrar's lease. For the agent,
// the registrar also holds a lease while there are no services. Such a lease is called spare. A
// spare lease has never had keys, so it is not listed in the status and not adopted by the next
// process, and a failure to renew it is not an error.

// updateSpare decides whether the lease is spare, given whether any instance is desired.
func (a *agent) updateSpare(wanted bool) {
	switch {
	case a.spare && wanted:
		a.spare, a.synced = false, false
		a.failures, a.retryAt = 0, time.Time{}
		if a.file.unverified != nil {
			a.dropLease() // try to reclaim the previous process's lease first
		} else if a.lease != 0 {
			// before the first key is written, so that a restarted registrar finds every key
			a.save()
		}
	case a.keepLease && a.lease == 0 && !wanted:
		a.spare = true
	}
}

// holdSpare grants or renews the spare lease if that is due, and returns when it is next due.
func (a *agent) holdSpare(ctx context.Context, now func() time.Time) time.Time {
	if a.retryAt.After(now()) {
		return a.retryAt
	}
	var err error
	if a.lease != 0 && !now().Before(a.renewAt) {
		err = a.renew(ctx, now, nil)
	}
	if errors.Is(err, sdk.ErrLeaseNotFound) || errors.Is(err, errNewHistory) || errors.Is(err, errLeaseDenied) {
		a.dropLease()
	}
	if a.lease == 0 {
		err = a.grant(ctx, now)
	}
	if err != nil {
		a.failures++
		a.retryAt = now().Add(a.backoff(a.failures))
		return a.retryAt
	}
	a.failures = 0
	return a.renewAt
}

// publishLease passes the lease and the host's address to the agent.
func (r *Registrar) publishLease() {
	a := r.agent
	failing := a.failures > 0 && !time.Now().Before(a.renewAt)
	if r.onHeld != nil && !failing {
		r.onHeld(a.lease)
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
	case a.lease != 0 && a.failures == 0 && (spec != r.hostSpec || time.Since(r.hostAddrAt) > addressAge):
		// Resolving may call the store, so it is tried only while the store responds.
		// On error the previous address is kept, as it is for services.
		if addr, err := r.resolver.resolve(spec); err == nil {
			r.hostAddr, r.hostSpec, r.hostAddrAt = addr, spec, time.Now()
		}
	}
	r.observe(hostrecord.Lease{
		ID: a.lease, Renewals: a.renewals, Failing: failing, Addr: r.hostAddr,
		Draining: a.draining, Epoch: a.epoch, FormerNode: r.file.former.Owner, FormerID: r.file.former.id(),
		Revisions: a.hostRevisions(), NodeChanges: r.nodeChanges.Load(),
		Copied: r.file.copied, History: a.history.String(),
	})
}
