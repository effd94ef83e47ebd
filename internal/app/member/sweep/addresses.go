package sweep

import (
	"net/netip"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
)

// Clouds give a dead host's address to a new host, whose ports then accept the readers' probes. Once
// its lease has expired, a silent instance therefore yields to one that was registered at the same
// port after it fell silent. Live hosts can share an address, so an older instance proves nothing.

// addressOwners finds out who listens at an address, as of one view.
type addressOwners struct {
	view     *machine.View
	registry *catalog.Snapshot
	journal  *journal.Journal
	// newest holds, for each address that was asked for, when each port was last registered.
	newest map[netip.Addr]map[port]time.Time
}

type port struct {
	proto  string
	number uint32
}

// isTaken reports whether another instance was registered at a port of in after the time heard.
func (a *addressOwners) isTaken(in *discovery.Instance, heard time.Time) bool {
	_, returned := a.registeredAt(a.registry.Instance(in.NS, in.Svc, in.ID))
	return !returned && a.lastRegistration(in).After(heard)
}

// lastRegistration returns when a host in contact last registered one of the ports of in, or zero.
func (a *addressOwners) lastRegistration(in *discovery.Instance) (last time.Time) {
	for _, e := range in.Endpoints {
		ip, ok := e.IP()
		if !ok {
			continue
		}
		if at := a.portsAt(ip)[port{e.Proto, e.Port}]; at.After(last) {
			last = at
		}
	}
	return last
}

func (a *addressOwners) portsAt(ip netip.Addr) map[port]time.Time {
	if ports, known := a.newest[ip]; known {
		return ports
	}

	ports := map[port]time.Time{}
	for ref := range a.registry.At(ip).All() {
		i := a.registry.Instance(ref.NS, ref.Svc, ref.ID)
		at, inContact := a.registeredAt(i)
		if !inContact {
			continue
		}
		for _, e := range i.Instance.Endpoints {
			if own, _ := e.IP(); own == ip && at.After(ports[port{e.Proto, e.Port}]) {
				ports[port{e.Proto, e.Port}] = at
			}
		}
	}
	a.newest[ip] = ports
	return ports
}

// registeredAt returns when an instance was created, or zero if that was too long ago to know. It
// reports false if i is nil or silent.
func (a *addressOwners) registeredAt(i *catalog.InstanceView) (at time.Time, inContact bool) {
	if i == nil || i.Suspect {
		return time.Time{}, false
	}
	r, ok := a.view.KV.Get([]byte(i.Instance.Ref().InstanceKey()))
	if !ok {
		return time.Time{}, false
	}
	write, _ := a.journal.Lookup(r.CreateRevision())
	return write.Time, true
}

// lastHeard returns when the holder of a lease with the given time of expiry was last heard.
func lastHeard(v *machine.View, id int64, expiry time.Time) time.Time {
	l, _ := v.Leases.Lookup(id)
	heard := expiry.Add(-time.Duration(l.TTL) * time.Second)
	key := []byte(suspectKey(id))
	if mark, ok := v.KV.Get(key); ok {
		// The expiry overwrites an early mark. If that version is compacted, the estimate stands.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: key, Rev: mark.CreateRevision()}, func(first mvcc.Record) bool {
			if at := suspicion.Decode(first.Value()).Heard; !at.IsZero() {
				heard = at
			}
			return false
		})
	}
	return heard
}
