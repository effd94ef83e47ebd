package simtest

import (
	"bytes"
	"maps"
	"strings"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// Keys under "lease/" represent service registrations in the simulator. If the leases of two
// clients expire together, the cluster keeps those leases and their keys for a while instead of
// revoking them. Such leases are called suspect. Leases with keys under "lock/" must never be kept.

const suspectMark = "lease/suspect/"

func suspects(keep time.Duration) node.SuspectConfig {
	return node.SuspectConfig{
		Below: []string{"lease/"}, Mark: suspectMark, Keep: keep,
		Share: 0.3, Least: 2, Owners: 2,
	}
}

// suspect applies a LeaseSuspect command to the specification. The command either marks expired
// leases as suspect, so that they are kept, or removes that mark.
func (t *oracle) suspect(w *World, body []byte, term uint64) {
	s, err := machine.ParseSuspicion(body)
	if err != nil || s.Term != term {
		return
	}
	before := maps.Clone(t.spec.Suspects())
	t.spec.Suspect(s.Until, s.Below, func(id int64) (key, value []byte) { return s.MarkKey(id), s.MarkValue() }, s.IDs...)
	for id := range t.spec.Suspects() {
		if before[id] != 0 {
			delete(before, id)
			continue
		}
		w.stats.Seen["leases kept as suspect"]++
		if f := w.leases.of(id); w.now < f.validUntil || f.mustLive {
			w.fail("lease %x became suspect although it was promised until %v", id, f.validUntil)
		}
		for _, key := range t.spec.LeaseKeys(id) {
			if bytes.HasPrefix(key, []byte("lock/")) {
				w.fail("lease %x is kept as suspect although the lock key %s is attached to it", id, key)
			}
		}
	}
	w.stats.Seen["suspect leases renewed"] += int64(len(before))
}

// isMark reports whether key is a marker that announces a suspect lease. These keys are written by
// members, not clients. Their values may repeat, whereas the values that clients write are unique.
func isMark(key string) bool { return strings.HasPrefix(key, suspectMark) }
