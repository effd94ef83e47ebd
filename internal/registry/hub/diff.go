package hub

import (
	"maps"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
)

// A delta is the difference of one topic between two views.
type delta struct {
	topic  *topic
	body   []byte // for follow.AppendUpdate
	digest uint64 // the amount to add to the topic's digest
	size   int    // the amount to add to the topic's size
}

// A differ collects the deltas between two views.
type differ struct {
	variants func(follow.Topic) []*topic
	deltas   []*delta
	byTopic  map[*topic]*delta
	scratch  []byte

	old, now site                // the data centre being compared
	moved    map[string]bool     // its nodes whose addresses or details have changed
	claims   map[follow.Key]bool // its claims to aliases that have been compared
}

// diff returns the deltas of the topics that the function variants returns. Its cost does not
// depend on the number of followers, and unchanged instances are only compared by pointer.
func diff(old, now *view, changed changeSet, variants func(follow.Topic) []*topic) []*delta {
	d := &differ{variants: variants, byTopic: map[*topic]*delta{}}
	for _, s := range now.sites {
		d.compareSites(old.site(s.dc), s, changed)
	}
	for _, s := range old.sites {
		if gone := now.site(s.dc); gone.Snapshot == emptyRegistry {
			d.compareSites(s, gone, changed)
		}
	}
	return d.deltas
}

func (d *differ) compareSites(old, now site, changed changeSet) {
	d.old, d.now, d.moved, d.claims = old, now, nil, nil
	services := changed.services
	for node := range changed.nodes {
		d.compare(old.topicsOfHost(node), now.topicsOfHost(node), func(s site) *follow.Record { return s.host(node) })
		if old.addrOf(node) == now.addrOf(node) && old.detailsOf(node) == now.detailsOf(node) {
			continue
		}
		if d.moved == nil {
			d.moved, services = map[string]bool{}, maps.Clone(services)
		}
		d.moved[node] = true
		for _, i := range slices.Concat(now.Node(node), now.NodeWorkers(node)) {
			services[catalog.ServiceName{NS: i.Instance.NS, Name: i.Instance.Svc}] = struct{}{}
		}
	}
	namespaces := map[string]bool{}
	for n := range services {
		d.compareService(n)
		d.compareKept(n)
		if old.HasNamespace(n.NS) != now.HasNamespace(n.NS) && !namespaces[n.NS] {
			namespaces[n.NS] = true
			d.compare(base, base, func(s site) *follow.Record { return s.namespace(n.NS) })
		}
	}
}

var base = []follow.Topic{{Kind: follow.BaseTopic}}

func (d *differ) compareService(n catalog.ServiceName) {
	old, now := d.old.Service(n.NS, n.Name), d.now.Service(n.NS, n.Name)
	if old == now && now != nil && d.moved == nil { // kept instances alone can give a service a name
		return
	}
	summaryChanged := old == nil || now == nil || old.HasPolicy != now.HasPolicy
	if policyRev(old) != policyRev(now) || d.old.History() != d.now.History() {
		service := []follow.Topic{{Kind: follow.ServiceTopic, NS: n.NS, Name: n.Name}}
		d.compare(service, service, func(s site) *follow.Record { return s.policy(s.Service(n.NS, n.Name)) })
		for _, alias := range aliasesOf(old, now) {
			d.compareClaim(n, alias)
			// Some callers see only the holder's claim, and the alias may have changed hands.
			for _, s := range []site{d.old, d.now} {
				if holder, _, ok := s.AliasTarget(alias); ok {
					d.compareClaim(holder, alias)
				}
			}
		}
	}
	for as, bs := membersOf(old), membersOf(now); len(as)+len(bs) > 0; {
		var a, b *catalog.InstanceView
		switch {
		case len(as) > 0 && len(bs) > 0 && (as[0] == bs[0] || as[0].Instance.ID == bs[0].Instance.ID):
			a, b, as, bs = as[0], bs[0], as[1:], bs[1:]
		case len(bs) == 0 || len(as) > 0 && as[0].Instance.ID < bs[0].Instance.ID:
			a, as = as[0], as[1:]
		default:
			b, bs = bs[0], bs[1:]
		}
		if a != b || d.moved != nil && d.moved[a.Instance.Node] {
			d.compareInstances(a, b)
			summaryChanged = summaryChanged || a == nil || b == nil || !sameSummary(&a.Instance, &b.Instance)
		}
	}
	if summaryChanged {
		names := []follow.Topic{{Kind: follow.NamesTopic, DC: d.now.dc}}
		d.compare(names, names, func(s site) *follow.Record { return s.name(n) })
	}
}

func (d *differ) compareKept(n catalog.ServiceName) {
	old, now := d.old.Kept(n), d.now.Kept(n)
	if slices.Equal(old, now) {
		return
	}

	service := []follow.Topic{{Kind: follow.ServiceTopic, NS: n.NS, Name: n.Name}}
	compared := map[string]bool{}
	for _, r := range slices.Concat(old, now) {
		if id := r.Instance.ID; !compared[id] {
			compared[id] = true
			d.compare(service, service, func(s site) *follow.Record { return s.kept(n, id) })
		}
	}
}

// compareClaim compares a service's claim to an alias, unless that has been done.
func (d *differ) compareClaim(n catalog.ServiceName, alias string) {
	key := follow.Key{NS: n.NS, Svc: n.Name, ID: alias}
	if d.claims[key] {
		return
	}
	if d.claims == nil {
		d.claims = map[follow.Key]bool{}
	}
	d.claims[key] = true
	d.compare(base, base, func(s site) *follow.Record { return s.alias(s.Service(n.NS, n.Name), alias) })
}

func (d *differ) compareInstances(a, b *catalog.InstanceView) {
	d.compareRecords(d.old.topicsOf(a), d.now.topicsOf(b),
		func() *follow.Record { return d.old.instance(a) }, func() *follow.Record { return d.now.instance(b) })
}

func policyRev(v *catalog.ServiceView) int64 {
	if v == nil || !v.HasPolicy {
		return -1
	}
	return v.PolicyRev()
}

// sameSummary reports whether two instances contribute the same to the summary of their service.
func sameSummary(a, b *registry.Instance) bool {
	return a.Worker == b.Worker && a.OriginalName == b.OriginalName && slices.Equal(a.Tags, b.Tags) &&
		slices.EqualFunc(a.Endpoints, b.Endpoints, func(a, b registry.Endpoint) bool {
			return a.Name == b.Name && a.Proto == b.Proto
		})
}

// compare is like compareRecords, for a record that one function finds in either site.
func (d *differ) compare(was, is []follow.Topic, record func(site) *follow.Record) {
	d.compareRecords(was, is, func() *follow.Record { return record(d.old) }, func() *follow.Record { return record(d.now) })
}

// compareRecords adds the change of one record to the deltas. The record belonged to the topics in
// was, and now belongs to those in is. Its two versions are made only if one of them is followed.
func (d *differ) compareRecords(was, is []follow.Topic, old, now func() *follow.Record) {
	old, now = sync.OnceValue(old), sync.OnceValue(now)
	for _, name := range was {
		for _, t := range d.variants(name) {
			if slices.Contains(is, name) {
				d.replace(t, old(), now())
			} else {
				d.replace(t, old(), nil)
			}
		}
	}
	for _, name := range is {
		if !slices.Contains(was, name) {
			for _, t := range d.variants(name) {
				d.replace(t, nil, now())
			}
		}
	}
}

// replace adds the replacement of a record to the delta of t. Either record may be nil.
func (d *differ) replace(t *topic, old, now *follow.Record) {
	old, now = t.access.filter(d.old, old), t.access.filter(d.now, now)
	var oldHash, newHash uint64
	b := d.scratch[:0]
	if old != nil {
		b, oldHash = follow.AppendRecord(b, old)
	}
	oldSize := len(b)
	b = b[:0]
	if now != nil {
		b, newHash = follow.AppendRecord(b, now)
	}
	d.scratch = b
	if oldHash == newHash {
		return
	}
	out := d.byTopic[t]
	if out == nil {
		out = &delta{topic: t}
		d.byTopic[t], d.deltas = out, append(d.deltas, out)
	}
	out.digest += newHash - oldHash
	out.size += len(b) - oldSize
	out.body = append(out.body, b...)
	if now == nil {
		out.body = follow.AppendRemoved(out.body, old.Key)
	}
}
