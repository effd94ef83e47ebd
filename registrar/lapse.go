package registrar

import (
	"context"
	"maps"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// noteLapses records when deregister_after will remove each failing instance. An entry outlives its
// definition, because a source may drop a lapsed service before the agent has removed the instance.
func (a *agent) noteLapses(defs map[discovery.Ref]definition, states map[probe.Key]probe.State) {
	maps.DeleteFunc(a.lapses, func(ref discovery.Ref, _ time.Time) bool {
		_, defined := defs[ref]
		_, stored := a.stored[ref]
		return defined || !stored
	})
	for ref, d := range defs {
		for id := range d.checks {
			at, failing := d.lapsesAt(id, states[probe.Key{Instance: ref, Check: id}])
			if first, ok := a.lapses[ref]; failing && (!ok || at.Before(first)) {
				a.lapses[ref] = at
			}
		}
	}
}

// deregisterWithCause is like deregister, but tells readers which of the instances have lapsed.
func (a *agent) deregisterWithCause(ctx context.Context, refs []discovery.Ref, now time.Time) error {
	var lapsed, retired []discovery.Ref
	for _, ref := range refs {
		if at, ok := a.lapses[ref]; ok && !now.Before(at) {
			lapsed = append(lapsed, ref)
		} else {
			retired = append(retired, ref)
		}
	}
	if len(retired) > 0 {
		if err := a.deregister(ctx, retired); err != nil {
			return err
		}
	}
	if len(lapsed) == 0 {
		return nil
	}
	return a.deregister(removal.WithCause(ctx, removal.ChecksFailed), lapsed)
}
