package sweep

import (
	"bytes"
	"strings"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// planDrains records the drained instances of each service whose absence would page. Neither a
// compaction nor an instance's removal can then turn planned work into an outage.
func planDrains(p *plan, v *machine.View, state *problem.State, unwell []*catalog.ServiceView) {
	stored := map[string][]byte{}
	for _, service := range unwell {
		if expectsInstances(service) || len(service.Policy.Failover) > 0 {
			stored[service.NS+"/"+service.Name] = nil
		}
	}
	for r := range recordsBelow(v, hostrecord.DrainPrefix) {
		name := strings.TrimPrefix(string(r.Key()), hostrecord.DrainPrefix)
		stored[name] = r.Value()
		if _, err := hostrecord.Decode[hostrecord.Drain](r.Value()); err != nil {
			delete(stored, name) // it may be from a later release
		}
	}

	for name, old := range stored {
		c := changeOf(v, hostrecord.DrainPrefix+name)
		if d := problem.Drain(state, serviceNamed(name)); d != nil {
			if c.value = hostrecord.Encode(*d); !bytes.Equal(c.value, old) {
				p.add(drainPuts, c)
			}
		} else if c.rev != 0 {
			p.add(deletes, c)
		}
	}
}
