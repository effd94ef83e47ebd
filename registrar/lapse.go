package registrar

import (
	"maps"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// noteLapses records when deregister_after will remove each failing instance. An entry outlives its
// definition, because a source may drop a lapsed service before the agent has removed the instance.
func (a *agent) noteLapses(defs map[registry.Ref]definition, states map[probe.Key]probe.State) {
	maps.DeleteFunc(a.lapses, func(ref registry.Ref, _ time.Time) bool {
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
