package registrar

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

// maxCrashes bounds the crashes of unregistered instances that wait for the store.
const maxCrashes = 1000

// A crashReport is a source's statement that an instance's program has failed.
type crashReport struct {
	inherited bool // only an earlier process had defined the instance
	// unstored, if set, is a record to store first. The cluster learns of a crash only from a
	// removal.
	unstored *registry.Instance
}

// noteFailedStart records the crash of a service that may not be registered. The caller holds
// r.defining.
func (r *Registrar) noteFailedStart(source string, s ServiceConfig) {
	cfg := r.Config()
	// Without ports, the record claims no address, and can never get traffic.
	s.Ports, s.Checks = nil, nil
	s.normalize(cfg.Node.Name)
	s = r.withMaintenance(s, cfg.Node.Name)
	d, err := cfg.definition(&s, placeholderAddr)
	in := &d.instance
	in.Source, in.State, in.Addr, in.StartUnixMS = source, registry.StateStarting, "", time.Now().UnixMilli()
	if err == nil && !s.Draining && r.holdReason(in) == "" && len(r.defining.crashes) < maxCrashes {
		r.defining.crashes[in.Ref()] = crashReport{unstored: in}
	}
}

// noteCrashes deletes the crashes whose instances are gone, and keeps a copy of the others.
func (rc *reconciler) noteCrashes(
	crashes map[registry.Ref]crashReport, defs map[registry.Ref]definition, draining bool,
) {
	for ref, c := range crashes {
		_, defined := defs[ref]
		s := rc.instances.get(ref)
		stored := s.stored != nil
		// A draining record is that of an earlier run, and its removal would not count as a crash.
		if (stored && s.stored.state != registry.StateDraining) || draining || s.conflict != nil || s.rejection != nil {
			c.unstored = nil
			crashes[ref] = c
		}
		if rc.synced && !stored && !defined && c.unstored == nil {
			delete(crashes, ref)
		}
	}
	rc.crashes = maps.Clone(crashes)
}

// addFailedStarts adds the records that must be stored before they can be removed as crashed.
func (rc *reconciler) addFailedStarts(desired map[registry.Ref]desiredRecord) {
	for ref, c := range rc.crashes {
		if c.unstored != nil {
			health := &registry.Health{Status: registry.StatusCritical, Reason: "the program has crashed"}
			w := desiredRecord{instance: *c.unstored, health: health}
			w.instance.Epoch = rc.lease.epoch
			desired[ref] = w
		}
	}
}

// hasStoredFailedStart reports whether one of the instances is stored only in order to be removed.
func (rc *reconciler) hasStoredFailedStart(refs []registry.Ref) bool {
	return slices.ContainsFunc(refs, func(ref registry.Ref) bool {
		return rc.crashes[ref].unstored != nil && rc.instances.get(ref).record().state == registry.StateStarting
	})
}

// removalCause returns why a stored instance is no longer desired.
func (rc *reconciler) removalCause(ref registry.Ref, now time.Time) removal.Cause {
	// A program that is found dead after a reboot has probably ended with its host.
	if c, ok := rc.crashes[ref]; ok && (!c.inherited || !rc.rebooted) {
		return removal.Crashed
	}
	if at := rc.instances.get(ref).lapsesAt; !at.IsZero() && !now.Before(at) {
		return removal.ChecksFailed
	}
	return removal.Deregistered
}

// deregisterWithCause is like deregister, but tells readers why each instance is removed. Accidents
// come last, because the leader judges a service by its last removal.
func (rc *reconciler) deregisterWithCause(ctx context.Context, refs []registry.Ref, now time.Time) error {
	byCause := map[removal.Cause][]registry.Ref{}
	for _, ref := range refs {
		cause := rc.removalCause(ref, now)
		byCause[cause] = append(byCause[cause], ref)
	}

	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		if err := rc.deregister(ctx, cause, byCause[cause]); err != nil {
			return err
		}
	}
	return nil
}
