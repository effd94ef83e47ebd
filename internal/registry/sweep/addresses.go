package sweep

import (
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// Clouds give a dead host's address to a new host, whose ports then accept the readers' probes.
// Once its lease has expired, a silent instance therefore yields to a host with its address, or an
// instance with its address and port, that first appeared after it fell silent. Live hosts can
// share an address, so an older one proves nothing.

// addressOwners finds out who listens at an address, during one round.
type addressOwners struct {
	*evidence
	hosts map[string][]string // the names of the hosts that are in contact, by address
	// newest holds, for each address that was asked for, when each port was last registered.
	newest map[netip.Addr]map[port]time.Time
}

func newAddressOwners(e *evidence, hosts map[string]*sweptHost) *addressOwners {
	a := &addressOwners{e, map[string][]string{}, map[netip.Addr]map[port]time.Time{}}
	for node, h := range hosts {
		_, isLate := e.late[h.Lease]
		if _, leased := e.view.Leases.Lookup(h.Lease); leased && !isLate {
			a.hosts[h.Addr] = append(a.hosts[h.Addr], node)
		}
	}
	return a
}

type port struct {
	proto  string
	number uint32
}

// isTaken reports whether an endpoint of in has had a new owner since the time heard.
func (a *addressOwners) isTaken(in *registry.Instance, heard time.Time) bool {
	if _, returned := a.registeredAt(a.registry.Instance(in.NS, in.Svc, in.ID)); returned {
		return false
	}

	isNewHost := func(node string) bool {
		appeared, _ := a.createdAt(hostrecord.HostKey(node))
		return node != in.Node && appeared.After(heard)
	}
	return slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool {
		ip, isIP := e.IP()
		hasNewInstance := isIP && a.portsAt(ip)[port{e.Proto, e.Port}].After(heard)
		return hasNewInstance || slices.ContainsFunc(a.hosts[e.Addr], isNewHost)
	})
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
	return a.createdAt(i.Instance.Ref().InstanceKey())
}
