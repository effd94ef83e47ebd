package hub

import (
	"cmp"
	"encoding/json"
	"net/netip"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// The methods in this file return a site's record for their argument, or nil if there is none. A
// record depends only on the stored keys, so that it has the same hash on every member.

func (s site) policy(v *catalog.ServiceView) *follow.Record {
	if v == nil || !v.HasPolicy {
		return nil
	}
	return &follow.Record{
		Kind: follow.Policy, DC: s.dc, NS: v.NS, Svc: v.Name,
		Value: v.Policy.Encode(), PolicyRev: v.PolicyRev(),
	}
}

func (s site) instance(v *catalog.InstanceView) *follow.Record {
	if v == nil {
		return nil
	}
	r, node := v.Record(), v.Instance.Node
	r.DC, r.Addr, r.Details = s.dc, s.addrOf(node), s.detailsOf(node).Encode()
	return r
}

func (s site) kept(n catalog.ServiceName, id string) *follow.Record {
	for _, r := range s.Kept(n) {
		if r.Instance.ID == id {
			key := follow.Key{Kind: follow.Kept, DC: s.dc, NS: n.NS, Svc: n.Name, ID: id}
			return &follow.Record{Key: key, Value: r.Encode()}
		}
	}
	return nil
}

func (s site) host(node string) *follow.Record {
	h, ok := s.Host(node)
	if !ok {
		return nil
	}
	return &follow.Record{
		Kind: follow.Host, DC: s.dc, ID: node, Addr: h.Addr, Lost: h.Lost, Details: h.Details().Encode(),
	}
}

func (s site) namespace(ns string) *follow.Record {
	if !s.HasNamespace(ns) {
		return nil
	}
	return &follow.Record{Kind: follow.Namespace, DC: s.dc, NS: ns}
}

func (s site) alias(v *catalog.ServiceView, alias string) *follow.Record {
	if v == nil || !slices.Contains(v.Policy.Aliases, alias) {
		return nil
	}
	return &follow.Record{
		Kind: follow.Alias, DC: s.dc, NS: v.NS, Svc: v.Name, ID: alias,
		PolicyRev: v.PolicyRev(),
	}
}

func (s site) name(n catalog.ServiceName) *follow.Record {
	if !s.Named(n.NS, n.Name) {
		return nil
	}
	v := cmp.Or(s.Service(n.NS, n.Name), &catalog.ServiceView{NS: n.NS, Name: n.Name})
	return s.summary(v.Summary())
}

func (s site) summary(v catalog.ServiceSummary) *follow.Record {
	summary, _ := json.Marshal(v) // plain values always marshal
	return &follow.Record{Kind: follow.Name, DC: s.dc, NS: v.NS, Svc: v.Name, Value: summary}
}

// addrOf returns the address of a host, or "".
func (s site) addrOf(node string) string {
	h, _ := s.Host(node)
	return h.Addr
}

// detailsOf returns the details of a host, or nil.
func (s site) detailsOf(node string) *hostrecord.Details {
	h, _ := s.Host(node)
	return h.Details()
}

// membersOf returns the instances and workers of a service, which may be nil, sorted by ID.
func membersOf(v *catalog.ServiceView) []*catalog.InstanceView {
	if v == nil {
		return nil
	}
	return v.WithWorkers()
}

// aliasesOf returns the distinct aliases of the services, which may be nil.
func aliasesOf(services ...*catalog.ServiceView) (aliases []string) {
	for _, v := range services {
		if v != nil {
			aliases = append(aliases, v.Policy.Aliases...)
		}
	}
	slices.Sort(aliases)
	return slices.Compact(aliases)
}

// appendAddrTopic appends the topic of addr, if addr is an IP address and the topic is not listed.
func (s site) appendAddrTopic(topics []follow.Topic, addr string) []follow.Topic {
	ip, err := netip.ParseAddr(addr)
	if err != nil {
		return topics
	}
	t := follow.Topic{Kind: follow.AddrTopic, DC: s.dc, Name: ip.Unmap().WithZone("").String()}
	if slices.Contains(topics, t) {
		return topics
	}
	return append(topics, t)
}

// topicsOf returns the topics that hold the record of an instance, which may be nil.
func (s site) topicsOf(v *catalog.InstanceView) []follow.Topic {
	if v == nil {
		return nil
	}
	in := &v.Instance
	topics := append(make([]follow.Topic, 0, 3), follow.Topic{Kind: follow.ServiceTopic, NS: in.NS, Name: in.Svc})
	if in.Node != "" {
		topics = append(topics, follow.Topic{Kind: follow.NodeTopic, DC: s.dc, Name: in.Node})
	}
	if !in.Worker {
		for i := range in.Endpoints {
			topics = s.appendAddrTopic(topics, in.Endpoints[i].Addr)
		}
	}
	return topics
}

// topicsOfHost returns the topics that hold the record of a host.
func (s site) topicsOfHost(node string) []follow.Topic {
	return s.appendAddrTopic([]follow.Topic{{Kind: follow.NodeTopic, DC: s.dc, Name: node}}, s.addrOf(node))
}
