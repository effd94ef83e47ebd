package registrar

import (
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

// reconcile makes the store match the desired state. If the store rejects one instance, the others
// are not delayed.
func (rc *reconciler) reconcile(
	ctx context.Context, getDesired func() map[registry.Ref]desiredRecord, now func() time.Time,
) error {
	desired, records := getDesired(), map[registry.Ref]registry.Record{}
	reread := !rc.synced || !now().Before(rc.resyncAt)
	if reread {
		var err error
		if records, err = rc.read(ctx, desired, now); err != nil {
			return err
		}
		desired = getDesired() // recompute, because rc.read may have adopted stored instances
		rc.resyncAt = now().Add(time.Duration(float64(resyncEvery) * (0.9 + 0.2*rc.random())))
	}
	moved, err := rc.moveCopies(ctx, desired, records)
	if err != nil {
		return err
	}
	if rc.readPassed(ctx, now) || moved {
		desired = getDesired()
	}
	p := diff(desired, rc.instances.stored(), rc.instances.conflicts(), now())
	rc.healthDue = p.healthDue
	rc.forgetRejections(p)
	if err := rc.write(ctx, desired, p.deregister, now, func(refs []registry.Ref) error {
		return rc.deregisterWithCause(ctx, refs, now())
	}); err != nil {
		return err
	}
	if err := rc.write(ctx, desired, p.health, now, func(refs []registry.Ref) error {
		return rc.setHealth(ctx, desired, refs, now)
	}); err != nil {
		return err
	}
	if err := rc.write(ctx, desired, p.register, now, func(refs []registry.Ref) error {
		return rc.register(ctx, desired, refs, records)
	}); err != nil {
		return err
	}
	if rc.hasStoredFailedStart(p.register) {
		rc.healthDue = now()
	}
	removed, err := rc.removeEarlier(ctx, desired)
	if err == nil {
		err = rc.write(ctx, desired, removed, now, func(refs []registry.Ref) error {
			return rc.register(ctx, desired, refs, nil)
		})
	}
	if err != nil {
		return err
	}
	again := now().Add(rc.lease.grantedTTL / 10)
	if len(rc.instances.conflicts()) > 0 && again.Before(rc.resyncAt) {
		rc.resyncAt = again // recheck soon: the other registrar may exit at any time
	}
	if err := rc.withdraw(ctx, desired, now); err != nil {
		return err
	}
	rc.retireFormer(ctx, desired)
	rc.settleCopy(desired)
	if reread || rc.lease.draining {
		rc.lease.revokeStranded(ctx)
	}
	return nil
}

// reportHealth writes the changes of health that are due. It leaves any error to the next reconcile.
func (rc *reconciler) reportHealth(
	ctx context.Context, get func() map[registry.Ref]desiredRecord, now func() time.Time,
) {
	desired := get()
	refs := diff(desired, rc.instances.stored(), rc.instances.conflicts(), now()).health
	refs = slices.DeleteFunc(refs, func(ref registry.Ref) bool { return rc.instances.get(ref).rejection != nil })
	if len(refs) > 0 && rc.setHealth(ctx, desired, refs, now) != nil {
		rc.synced = false
	}
}

func (rc *reconciler) deregister(ctx context.Context, cause removal.Cause, refs []registry.Ref) error {
	if err := rc.remove(ctx, cause, refs); err != nil {
		return err
	}
	for _, ref := range refs {
		s := rc.instances.edit(ref)
		s.loggedConflict, s.rejection = "", nil
		rc.logger.Info("deregistered", "instance", ref.String())
	}
	return nil
}

// remove deletes the keys of instances. The transaction has no put, so a full store accepts it.
func (rc *reconciler) remove(ctx context.Context, cause removal.Cause, refs []registry.Ref) error {
	err := rc.lease.callBatch(ctx, len(refs), func(ctx context.Context) error {
		return rc.store.Deregister(ctx, cause, rc.lease.id, refs...)
	})
	if err != nil {
		return err
	}
	for _, ref := range refs {
		s := rc.instances.edit(ref)
		s.stored, s.adopted = nil, false
	}
	return nil
}

// read fetches the records of the desired instances, and of any other instances attached to the
// lease.
func (rc *reconciler) read(
	ctx context.Context, desired map[registry.Ref]desiredRecord, now func() time.Time,
) (map[registry.Ref]registry.Record, error) {
	keys, err := rc.lease.keys(ctx)
	if err != nil {
		return nil, err
	}
	rc.lease.recheckShared(ctx)
	refs := make(map[registry.Ref]bool, len(desired))
	for ref := range desired {
		if rc.instances.get(ref).rejection == nil {
			refs[ref] = true
		}
	}
	for _, ref := range refsOf(keys) {
		refs[ref] = true
	}
	records := map[registry.Ref]registry.Record{}
	if err := rc.isolate(ctx, sortedRefs(refs), now, func(refs []registry.Ref) error {
		return rc.lease.callBatch(ctx, len(refs), func(ctx context.Context) error {
			some, err := rc.store.Fetch(ctx, refs...)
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
		if rec.Lease == rc.lease.id && rec.Instance.Owner == rc.lease.owner && rec.Instance.Epoch > rc.lease.epoch {
			return nil, errLeaseShared
		}
	}
	stored := make(map[registry.Ref]storedRecord, len(records))
	for ref, rec := range records {
		h, ok := fromRecord(rec, rc.lease.id)
		if _, isDesired := desired[ref]; !ok && !isDesired && rec.HealthLease == rc.lease.id {
			// Only the health key is left. Record it, so that it gets removed.
			stored[ref] = storedRecord{}
		}
		if !ok {
			continue
		}
		if s := rc.instances.edit(ref); s.stored != nil {
			h.wrote = s.stored.wrote
		} else if h.state != registry.StateStarting && (s.tracker == nil || !s.tracker.passedOnce) {
			s.adopted = true
		}
		stored[ref] = h
	}
	rc.instances.noteReread(stored)
	rc.synced, rc.readRev = true, rc.lease.audit.Revision
	return records, nil
}

func (rc *reconciler) register(
	ctx context.Context, desired map[registry.Ref]desiredRecord,
	refs []registry.Ref, records map[registry.Ref]registry.Record,
) error {
	refs, err := rc.withoutOriginals(ctx, desired, refs)
	if err != nil || len(refs) == 0 {
		return err
	}

	regs := make([]registry.Registration, 0, len(refs))
	takenOver := map[registry.Ref]bool{} // instances that an earlier registrar of this node held
	for _, ref := range refs {
		s := rc.instances.edit(ref)
		reg := registry.Registration{Instance: desired[ref].instance, Health: desired[ref].health}
		reg.SpareCopies = desired[ref].copyName.ID != ""
		if rec, ok := records[ref]; ok {
			reg.Prev = &rec
			replaced := rc.former.revoke && rec.Lease == rc.former.id
			otherLease := rec.Lease != 0 && rec.Lease != rc.lease.id
			takenOver[ref] = otherLease && !replaced && rec.Instance.Owner == rc.lease.owner
		} else if rev := s.record().rev; rev != 0 {
			// Without the revision, a first transaction would fail only to learn it.
			reg.Prev = &registry.Record{Ref: ref, Rev: rev, Lease: rc.lease.id}
		}
		takenOver[ref] = takenOver[ref] || s.waitsToDisplace()
		s.conflict = nil
		regs = append(regs, reg)
	}
	var rev int64
	err = rc.lease.callBatch(ctx, len(regs), func(ctx context.Context) (err error) {
		rev, err = rc.store.Register(ctx, rc.lease.id, regs...)
		return err
	})
	conflicts, rest := registry.Conflicts(err)
	if slices.ContainsFunc(conflicts, func(c *registry.ConflictError) bool { return c.Copy }) {
		return errCopyAppeared
	}
	rc.noteConflicts(conflicts, desired)
	if rest != nil {
		if len(refs) == 1 && len(conflicts) == 0 {
			rc.noteStatusStored(refs[0], desired[refs[0]], rest)
		}
		return rest
	}
	taken := 0
	for n, ref := range refs {
		s := rc.instances.edit(ref)
		s.rejection = nil
		if s.tracker != nil {
			s.tracker.displacing = s.waitsToDisplace()
		}
		if s.conflict != nil {
			continue
		}
		w, old := desired[ref], s.stored
		s.stored = &storedRecord{
			encoded: string(w.instance.EncodeKnown()), state: w.instance.State, source: w.instance.Source,
			epoch: w.instance.Epoch, start: w.instance.StartUnixMS, health: w.health, rev: plainRev(regs[n].Prev, rev),
		}
		s.loggedConflict = ""
		if takenOver[ref] {
			taken++
		}
		switch {
		case w.instance.State == registry.StateStarting:
			rc.logger.Info("registered an instance; it does not receive traffic yet",
				"instance", ref.String(), "at", endpoints(&w.instance), "reason", w.loggedReason())
		case old == nil || old.state == registry.StateStarting:
			rc.logger.Info("registered", "instance", ref.String(), "at", endpoints(&w.instance))
		}
	}
	if taken > 0 {
		rc.logger.Warn("took over instances from another registrar with the same node name; "+
			"if it is still running, "+duplicateRemedy, "node", rc.lease.owner, "instances", taken)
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
func (rc *reconciler) noteConflicts(conflicts []*registry.ConflictError, desired map[registry.Ref]desiredRecord) {
	superseded := 0
	for _, c := range conflicts {
		s := rc.instances.edit(c.Ref)
		s.stored, s.conflict = nil, &conflict{offered: desired[c.Ref].instance.State, holder: c.Owner}
		if s.loggedConflict == c.Error() {
			continue
		}
		s.loggedConflict = c.Error()
		switch {
		case c.Superseded:
			superseded++
		case c.Serving:
			rc.logger.Info("instance does not receive traffic yet", "reason", c)
		default:
			rc.logger.Error("cannot register an instance", "error", c)
		}
	}
	if superseded > 0 {
		rc.logger.Warn("two registrars use this node name, and the newer registrar has taken over the instances: "+
			duplicateRemedy, "node", rc.lease.owner, "instances", superseded)
	}
}

func (rc *reconciler) setHealth(
	ctx context.Context, desired map[registry.Ref]desiredRecord, refs []registry.Ref, now func() time.Time,
) error {
	health := make(map[registry.Ref]registry.Health, len(refs))
	for _, ref := range refs {
		health[ref] = *desired[ref].health
	}
	err := rc.lease.callBatch(ctx, len(refs), func(ctx context.Context) error {
		return rc.store.SetHealth(ctx, rc.lease.id, health)
	})
	if err != nil {
		return err
	}
	for _, ref := range refs {
		s := rc.instances.edit(ref)
		h := s.record()
		h.health, h.wrote = desired[ref].health, now()
		s.stored, s.rejection = &h, nil
		if h.state == registry.StateStarting {
			rc.logger.Warn("instance does not receive traffic yet",
				"instance", ref.String(), "reason", desired[ref].loggedReason())
		}
	}
	return nil
}
