package registrar

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// reconcile makes the store match the desired state. If the store rejects one instance, the others
// are not delayed.
func (a *agent) reconcile(
	ctx context.Context, getDesired func() map[registry.Ref]desiredRecord, now func() time.Time,
) error {
	desired, records := getDesired(), map[registry.Ref]registry.Record{}
	reread := !a.synced || !now().Before(a.resyncAt)
	if reread {
		var err error
		if records, err = a.read(ctx, desired, now); err != nil {
			return err
		}
		desired = getDesired() // recompute, because a.read may have adopted stored instances
		a.resyncAt = now().Add(time.Duration(float64(resyncEvery) * (0.9 + 0.2*a.random())))
	}
	moved, err := a.moveCopies(ctx, desired, records)
	if err != nil {
		return err
	}
	if a.readPassed(ctx, now) || moved {
		desired = getDesired()
	}
	p := diff(desired, a.stored, a.conflicts, now())
	a.healthDue = p.healthDue
	a.forgetRejections(p)
	if err := a.write(ctx, desired, p.deregister, now, func(refs []registry.Ref) error {
		return a.deregisterWithCause(ctx, refs, now())
	}); err != nil {
		return err
	}
	if err := a.write(ctx, desired, p.health, now, func(refs []registry.Ref) error {
		return a.setHealth(ctx, desired, refs, now)
	}); err != nil {
		return err
	}
	if err := a.write(ctx, desired, p.register, now, func(refs []registry.Ref) error {
		return a.register(ctx, desired, refs, records)
	}); err != nil {
		return err
	}
	if a.hasStoredFailedStart(p.register) {
		a.healthDue = now()
	}
	removed, err := a.removeEarlier(ctx, desired)
	if err == nil {
		err = a.write(ctx, desired, removed, now, func(refs []registry.Ref) error {
			return a.register(ctx, desired, refs, nil)
		})
	}
	if err != nil {
		return err
	}
	if again := now().Add(a.grantedTTL / 10); len(a.conflicts) > 0 && again.Before(a.resyncAt) {
		a.resyncAt = again // recheck soon: the other registrar may exit at any time
	}
	if err := a.withdraw(ctx, desired, now); err != nil {
		return err
	}
	a.retireFormer(ctx, desired)
	a.settleCopy(desired)
	if reread || a.draining {
		a.revokeStranded(ctx)
	}
	return nil
}

// reportHealth writes the changes of health that are due. It leaves any error to the next reconcile.
func (a *agent) reportHealth(ctx context.Context, get func() map[registry.Ref]desiredRecord, now func() time.Time) {
	desired := get()
	refs := diff(desired, a.stored, a.conflicts, now()).health
	refs = slices.DeleteFunc(refs, func(ref registry.Ref) bool { return a.rejected[ref] != nil })
	if len(refs) > 0 && a.setHealth(ctx, desired, refs, now) != nil {
		a.synced = false
	}
}

func (a *agent) deregister(ctx context.Context, cause removal.Cause, refs []registry.Ref) error {
	if err := a.remove(ctx, cause, refs); err != nil {
		return err
	}
	for _, ref := range refs {
		delete(a.logged, ref)
		delete(a.rejected, ref)
		a.logger.Info("deregistered", "instance", ref.String())
	}
	return nil
}

// remove deletes the keys of instances. The transaction has no put, so a full store accepts it.
func (a *agent) remove(ctx context.Context, cause removal.Cause, refs []registry.Ref) error {
	err := a.callBatch(ctx, len(refs), func(ctx context.Context) error {
		return a.store.Deregister(ctx, cause, a.lease, refs...)
	})
	if err != nil {
		return err
	}
	for _, ref := range refs {
		delete(a.stored, ref)
		delete(a.adopted, ref)
	}
	return nil
}

// read fetches the records of the desired instances, and of any other instances attached to the
// lease.
func (a *agent) read(
	ctx context.Context, desired map[registry.Ref]desiredRecord, now func() time.Time,
) (map[registry.Ref]registry.Record, error) {
	keys, err := a.leaseKeys(ctx)
	if err != nil {
		return nil, err
	}
	if a.shared != 0 {
		if _, err := a.keysOf(ctx, a.shared); errors.Is(err, sdk.ErrLeaseNotFound) {
			a.shared = 0
		}
	}
	refs := make(map[registry.Ref]bool, len(desired))
	for ref := range desired {
		if a.rejected[ref] == nil {
			refs[ref] = true
		}
	}
	for _, ref := range refsOf(keys) {
		refs[ref] = true
	}
	records := map[registry.Ref]registry.Record{}
	if err := a.isolate(ctx, sortedRefs(refs), now, func(refs []registry.Ref) error {
		return a.callBatch(ctx, len(refs), func(ctx context.Context) error {
			some, err := a.store.Fetch(ctx, refs...)
			maps.Copy(records, some)
			return err
		})
	}, func(registry.Ref, error) {}); err != nil {
		// This error is not about a single instance. If the store rejects the read of one instance,
		// the empty callback above ignores that, and the later write of the instance reports the
		// cause.
		return nil, err
	}
	for _, rec := range records {
		if rec.Lease == a.lease && rec.Instance.Owner == a.owner && rec.Instance.Epoch > a.epoch {
			return nil, errLeaseShared
		}
	}
	stored := make(map[registry.Ref]storedRecord, len(records))
	for ref, rec := range records {
		h, ok := fromRecord(rec, a.lease)
		if _, isDesired := desired[ref]; !ok && !isDesired && rec.HealthLease == a.lease {
			// Only the health key is left. Record it, so that it gets removed.
			stored[ref] = storedRecord{}
		}
		if !ok {
			continue
		}
		if old, ok := a.stored[ref]; ok {
			h.wrote = old.wrote
		} else if h.state != registry.StateStarting && (a.trackers[ref] == nil || !a.trackers[ref].passedOnce) {
			a.adopted[ref] = true
		}
		stored[ref] = h
	}
	// An instance adopted from an earlier process waits for its first check results before its
	// record is rewritten. Stop waiting if that record is no longer in the store.
	maps.DeleteFunc(a.adopted, func(ref registry.Ref, _ bool) bool { _, ok := stored[ref]; return !ok })
	a.stored, a.synced, a.conflicts = stored, true, map[registry.Ref]registry.State{}
	a.readRev = a.audit.Revision
	clear(a.holders)
	return records, nil
}

func (a *agent) register(
	ctx context.Context, desired map[registry.Ref]desiredRecord,
	refs []registry.Ref, records map[registry.Ref]registry.Record,
) error {
	refs, err := a.withoutOriginals(ctx, desired, refs)
	if err != nil || len(refs) == 0 {
		return err
	}

	regs := make([]registry.Registration, 0, len(refs))
	takenOver := map[registry.Ref]bool{} // instances that an earlier registrar of this node held
	for _, ref := range refs {
		reg := registry.Registration{Instance: desired[ref].instance, Health: desired[ref].health}
		reg.SpareCopies = desired[ref].copyName.ID != ""
		if rec, ok := records[ref]; ok {
			reg.Prev = &rec
			replaced := a.former.revoke && rec.Lease == a.former.id
			takenOver[ref] = rec.Lease != 0 && rec.Lease != a.lease && !replaced && rec.Instance.Owner == a.owner
		} else if rev := a.stored[ref].rev; rev != 0 {
			// Without the revision, a first transaction would fail only to learn it.
			reg.Prev = &registry.Record{Ref: ref, Rev: rev, Lease: a.lease}
		}
		takenOver[ref] = takenOver[ref] || a.conflicts[ref] == registry.StateStarting
		delete(a.conflicts, ref)
		regs = append(regs, reg)
	}
	var rev int64
	err = a.callBatch(ctx, len(regs), func(ctx context.Context) (err error) {
		rev, err = a.store.Register(ctx, a.lease, regs...)
		return err
	})
	conflicts, rest := registry.Conflicts(err)
	if slices.ContainsFunc(conflicts, func(c *registry.ConflictError) bool { return c.Copy }) {
		return errCopyAppeared
	}
	a.noteConflicts(conflicts, desired)
	if rest != nil {
		if len(refs) == 1 && len(conflicts) == 0 {
			a.noteStatusStored(refs[0], desired[refs[0]], rest)
		}
		return rest
	}
	taken := 0
	for n, ref := range refs {
		delete(a.rejected, ref)
		offered, conflict := a.conflicts[ref]
		if t := a.trackers[ref]; t != nil {
			t.displacing = conflict && offered == registry.StateStarting
		}
		if conflict {
			continue
		}
		w := desired[ref]
		old, again := a.stored[ref]
		a.stored[ref] = storedRecord{
			encoded: string(w.instance.EncodeKnown()), state: w.instance.State, source: w.instance.Source, epoch: w.instance.Epoch,
			start: w.instance.StartUnixMS, health: w.health, rev: plainRev(regs[n].Prev, rev),
		}
		delete(a.logged, ref)
		if takenOver[ref] {
			taken++
		}
		switch {
		case w.instance.State == registry.StateStarting:
			a.logger.Info("registered an instance; it does not receive traffic yet",
				"instance", ref.String(), "at", endpoints(&w.instance), "reason", w.loggedReason())
		case !again || old.state == registry.StateStarting:
			a.logger.Info("registered", "instance", ref.String(), "at", endpoints(&w.instance))
		}
	}
	if taken > 0 {
		a.logger.Warn("took over instances from another registrar with the same node name; "+
			"if it is still running, "+duplicateRemedy, "node", a.owner, "instances", taken)
	}
	return nil
}

func endpoints(in *registry.Instance) string {
	all := make([]string, 0, len(in.Endpoints))
	for k := range in.Endpoints {
		all = append(all, in.Endpoints[k].String())
	}
	return strings.Join(all, " ")
}

// duplicateRemedy is the advice for two registrars with the same node name and instance ID.
const duplicateRemedy = "stop one of the two registrars, " +
	"give each copy of the service its own id (--id for 'muster registrar run'), or give the hosts different node names"

// noteConflicts records the instances that another registrar holds, and logs each conflict once.
func (a *agent) noteConflicts(conflicts []*registry.ConflictError, desired map[registry.Ref]desiredRecord) {
	superseded := 0
	for _, c := range conflicts {
		a.conflicts[c.Ref], a.holders[c.Ref] = desired[c.Ref].instance.State, c.Owner
		delete(a.stored, c.Ref)
		if a.logged[c.Ref] == c.Error() {
			continue
		}
		a.logged[c.Ref] = c.Error()
		switch {
		case c.Superseded:
			superseded++
		case c.Serving:
			a.logger.Info("instance does not receive traffic yet", "reason", c)
		default:
			a.logger.Error("cannot register an instance", "error", c)
		}
	}
	if superseded > 0 {
		a.logger.Warn("two registrars use this node name, and the newer registrar has taken over the instances: "+
			duplicateRemedy, "node", a.owner, "instances", superseded)
	}
}

func (a *agent) setHealth(
	ctx context.Context, desired map[registry.Ref]desiredRecord, refs []registry.Ref, now func() time.Time,
) error {
	health := make(map[registry.Ref]registry.Health, len(refs))
	for _, ref := range refs {
		health[ref] = *desired[ref].health
	}
	if err := a.callBatch(ctx, len(refs), func(ctx context.Context) error { return a.store.SetHealth(ctx, a.lease, health) }); err != nil {
		return err
	}
	for _, ref := range refs {
		h := a.stored[ref]
		h.health, h.wrote = desired[ref].health, now()
		a.stored[ref] = h
		delete(a.rejected, ref)
		if h.state == registry.StateStarting {
			a.logger.Warn("instance does not receive traffic yet",
				"instance", ref.String(), "reason", desired[ref].loggedReason())
		}
	}
	return nil
}
