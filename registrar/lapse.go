package registrar

import (
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// noteLapses records when deregister_after will remove each failing instance. That time outlives
// the definition, because a source may drop a lapsed service before the instance has been removed.
func (rc *reconciler) noteLapses(defs map[registry.Ref]definition, states map[probe.Key]probe.State) {
	for ref, s := range rc.instances {
		if _, defined := defs[ref]; defined || s.stored == nil {
			s.lapsesAt = time.Time{}
		}
	}
	for ref, d := range defs {
		for id := range d.checks {
			at, failing := d.lapsesAt(id, states[probe.Key{Instance: ref, Check: id}])
			if first := rc.instances.get(ref).lapsesAt; failing && (first.IsZero() || at.Before(first)) {
				rc.instances.edit(ref).lapsesAt = at
			}
		}
	}
}
