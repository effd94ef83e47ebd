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
func (a *agent) noteCrashes(crashes map[registry.Ref]crashReport, defs map[registry.Ref]definition, draining bool) {
	for ref, c := range crashes {
		_, defined := defs[ref]
		_, held := a.conflicts[ref]
		h, stored := a.stored[ref]
		// A draining record is that of an earlier run, and its removal would not count as a crash.
		if (stored && h.state != registry.StateDraining) || draining || held || a.rejected[ref] != nil {
			c.unstored = nil
			crashes[ref] = c
		}
		if a.synced && !stored && !defined && c.unstored == nil {
			delete(crashes, ref)
		}
	}
	a.crashes = maps.Clone(crashes)
}

// addFailedStarts adds the records that must be stored before they can be removed as crashed.
func (a *agent) addFailedStarts(desired map[registry.Ref]desiredRecord) {
	for ref, c := range a.crashes {
		if c.unstored != nil {
			health := &registry.Health{Status: registry.StatusCritical, Reason: "the program has crashed"}
			w := desiredRecord{instance: *c.unstored, health: health}
			w.instance.Epoch = a.epoch
			desired[ref] = w
		}
	}
}

// hasStoredFailedStart reports whether one of the instances is stored only in order to be removed.
func (a *agent) hasStoredFailedStart(refs []registry.Ref) bool {
	return slices.ContainsFunc(refs, func(ref registry.Ref) bool {
		return a.crashes[ref].unstored != nil && a.stored[ref].state == registry.StateStarting
	})
}

// removalCause returns why a stored instance is no longer desired.
func (a *agent) removalCause(ref registry.Ref, now time.Time) removal.Cause {
	// A program that is found dead after a reboot has probably ended with its host.
	if c, ok := a.crashes[ref]; ok && (!c.inherited || !a.rebooted) {
		return removal.Crashed
	}
	if at, ok := a.lapses[ref]; ok && !now.Before(at) {
		return removal.ChecksFailed
	}
	return removal.Deregistered
}

// deregisterWithCause is like deregister, but tells readers why each instance is removed. Accidents
// come last, because the leader judges a service by its last removal.
func (a *agent) deregisterWithCause(ctx context.Context, refs []registry.Ref, now time.Time) error {
	byCause := map[removal.Cause][]registry.Ref{}
	for _, ref := range refs {
		cause := a.removalCause(ref, now)
		byCause[cause] = append(byCause[cause], ref)
	}

	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		if err := a.deregister(ctx, cause, byCause[cause]); err != nil {
			return err
		}
	}
	return nil
}
