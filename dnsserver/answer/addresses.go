package answer

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// A destination is an IP address or a host name at which a service is offered.
type destination[A comparable] struct {
	addr             A
	priority, weight uint32
}

// rank sorts destinations by priority and then by address, and merges those with the same address.
// Such an address has the lowest of their priorities, and the sum of the weights at that priority.
func rank[A comparable](all []destination[A], compare func(A, A) int) []destination[A] {
	slices.SortFunc(all, func(x, y destination[A]) int { return compare(x.addr, y.addr) })
	merged := all[:0]
	for _, d := range all {
		switch last := len(merged) - 1; {
		case last < 0 || merged[last].addr != d.addr:
			merged = append(merged, d)
		case d.priority < merged[last].priority:
			merged[last] = d
		case d.priority == merged[last].priority:
			merged[last].weight += d.weight
		}
	}
	slices.SortStableFunc(merged, func(x, y destination[A]) int { return cmp.Compare(x.priority, y.priority) })
	return merged
}

// addEndpoint adds d to the destinations of one instance, which begin at all[first]. If several of
// the instance's ports share an address, the address counts once, with the highest weight.
func addEndpoint[A comparable](all []destination[A], first int, d destination[A]) []destination[A] {
	for k := first; k < len(all); k++ {
		if all[k].addr == d.addr {
			all[k].weight = max(all[k].weight, d.weight)
			return all
		}
	}
	return append(all, d)
}

// addAddresses adds the addresses of the serving instances. If none of the first priority has an IP
// address, it adds a CNAME instead. The target is one of their host names or the service's external
// name. A name of RFC 2782 gets no CNAME, which would hide its SRV records (RFC 2181 section 10.1).
func (b *builder) addAddresses(
	name string, p dnsname.Name, v *catalog.ServiceView, instances []*catalog.InstanceView, external string,
) {
	ips := make([]destination[netip.Addr], 0, len(instances))
	var hosts []destination[string]
	for _, i := range instances {
		if !i.Serving {
			continue
		}
		firstIP, firstHost, priority := len(ips), len(hosts), i.Instance.PriorityOrDefault()
		for k := range i.Instance.Endpoints {
			e := &i.Instance.Endpoints[k]
			weight := uint32(clamp16(i.Weight(e)))
			if ip, ok := e.IP(); ok {
				ips = addEndpoint(ips, firstIP, destination[netip.Addr]{ip, priority, weight})
			} else {
				hosts = addEndpoint(hosts, firstHost, destination[string]{e.Addr, priority, weight})
			}
		}
	}
	ttl := b.ttl(v)
	if len(ips) == 0 && external != "" {
		hosts = append(hosts, destination[string]{external, registry.DefaultPriority, registry.DefaultWeight})
	}
	ips, hosts = rank(ips, netip.Addr.Compare), rank(hosts, cmp.Compare)
	if len(hosts) > 0 && (len(ips) == 0 || hosts[0].priority < ips[0].priority) {
		if !p.RFC2782 {
			b.followCNAME(name, b.chooseHost(hosts), ttl)
		}
		return
	}
	if len(ips) == 0 {
		return
	}
	var priority uint32 // of the last record
	for _, d := range ips {
		rr := address(name, b.q.Type, ttl, d.addr)
		if rr == nil { // the address belongs to the other IP family
			continue
		}
		if n := len(b.a.Records); n > 0 && d.priority != priority {
			b.a.Tiers = append(b.a.Tiers, n)
		}
		priority = d.priority
		b.a.Records = append(b.a.Records, rr)
		b.a.Weights = append(b.a.Weights, d.weight)
	}
	if len(b.a.Tiers) > 0 {
		b.a.Tiers = append(b.a.Tiers, len(b.a.Records))
	}
	b.a.Max = cmp.Or(int(v.Policy.MaxAddresses), int(v.Policy.MaxAnswers), b.z.cfg.MaxAnswers)
}

// chooseHost chooses by weight among the ranked host names that have the first priority.
func (b *builder) chooseHost(hosts []destination[string]) string {
	var weights []uint32
	for _, h := range hosts {
		if h.priority == hosts[0].priority {
			weights = append(weights, h.weight)
		}
	}
	b.a.Seeded = b.a.Seeded || len(weights) > 1
	if !unequal(weights) {
		return hosts[b.q.Seed%uint64(len(weights))].addr
	}
	drawn := NewSampler(len(weights), 1, weights, nil).Draw(nil, 1, rand.New(rand.NewPCG(b.q.Seed, 0)))
	return hosts[drawn[0]].addr
}
