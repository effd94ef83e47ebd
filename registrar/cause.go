package registrar

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// A crashReport is a source's statement that an instance's program has failed.
type crashReport struct {
	inherited bool // only an earlier process had defined the instance
}

// noteCrashes deletes the crashes whose instances are gone, and keeps a copy of the others.
func (a *agent) noteCrashes(crashes map[discovery.Ref]crashReport, defs map[discovery.Ref]definition) {
	maps.DeleteFunc(crashes, func(ref discovery.Ref, _ crashReport) bool {
		_, defined := defs[ref]
		_, stored := a.stored[ref]
		return a.synced && !stored && !defined
	})
	a.crashes = maps.Clone(crashes)
}

// removalCause returns why a stored instance is no longer desired.
func (a *agent) removalCause(ref discovery.Ref, now time.Time) removal.Cause {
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
func (a *agent) deregisterWithCause(ctx context.Context, refs []discovery.Ref, now time.Time) error {
	byCause := map[removal.Cause][]discovery.Ref{}
	for _, ref := range refs {
		cause := a.removalCause(ref, now)
		byCause[cause] = append(byCause[cause], ref)
	}

	for _, cause := range slices.Sorted(maps.Keys(byCause)) {
		if err := a.deregister(removal.WithCause(ctx, cause), byCause[cause]); err != nil {
			return err
		}
	}
	return nil
}
