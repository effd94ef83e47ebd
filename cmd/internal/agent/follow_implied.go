package agent

import (
	"context"
	"net/netip"
	"slices"
	"strings"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/dnsserver/answer"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// pinImplied keeps the result of impliedTopics pinned until ctx ends.
func (p *followPart) pinImplied(ctx context.Context, zone *answer.Zone, node string) error {
	var pinned []catalog.Topic
	unpin := func() {}
	for {
		if s := p.catalog.Snapshot(); s != nil {
			if topics := impliedTopics(s, zone, node, *p.pins.Load()); !slices.Equal(topics, pinned) {
				release := unpin
				pinned, unpin = topics, p.catalog.Pin(topics...)
				release()
			}
		}
		select {
		case <-ctx.Done():
			return nil
		case <-p.review:
		}
	}
}

// reviewImplied makes pinImplied run again. It does not block.
func (p *followPart) reviewImplied() { chanutil.Signal(p.review) }

// impliedTopics returns the further topics that lookups of the pinned services and of the agent's
// node need: the names in the zone that those services point to, and the node's address. Once a
// topic is known, it may lead to others.
//
// The node's own services are left out. If a service ran on every host, each host would otherwise
// copy one instance per host.
func impliedTopics(s *catalog.Snapshot, zone *answer.Zone, node string, pins []catalog.ServiceName) (topics []catalog.Topic) {
	seen := map[string]bool{}
	pointsTo := func(host string) {
		if host == "" || seen[host] {
			return
		}
		seen[host] = true
		if name := strings.ToLower(dns.Fqdn(host)); zone.Contains(name) {
			topics = append(topics, zone.Build(s, answer.Question{Name: name, Type: dns.TypeA}).Basis.Topics()...)
		}
	}
	sites := []*catalog.Snapshot{s}
	for _, l := range s.Links() {
		if far, err := s.In(l.Name); err == nil {
			sites = append(sites, far)
		}
	}
	for _, n := range pins {
		for _, site := range sites {
			if v := site.Service(n.NS, n.Name); v != nil {
				pointsTo(v.Policy.ExternalName)
				for _, i := range v.Instances {
					for _, e := range i.Instance.Endpoints {
						if _, isIP := e.IP(); !isIP {
							pointsTo(e.Addr)
						}
					}
				}
			}
		}
	}
	host, _ := s.Host(node)
	if ip, err := netip.ParseAddr(host.Addr); err == nil {
		return append(topics, catalog.AddrTopic("", ip))
	}
	pointsTo(host.Addr)
	return topics
}
