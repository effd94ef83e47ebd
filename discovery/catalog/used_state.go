package catalog

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/protocol/follow"
)

// A topicState is the content of a followed topic. It is immutable.
type topicState struct {
	sub     *subscription
	history string
	digest  uint64
	// rev is no lower than the revision of the topic's last change. It never falls within a history,
	// although members disagree about it.
	rev   int64
	items []*item // sorted by compareKeys
	// retained holds the local instances, hosts and names from before a restore, sorted by compareKeys.
	retained []*item

	// The remaining fields are derived from the items.

	sites    []serviceSite // of a service topic: the service in each data centre that has it
	*listing               // of the other topics
}

type serviceSite struct {
	dc    string
	view  *ServiceView
	items []*item // the items that view was made from
}

// A listing holds the answers of a topic other than a service.
type listing struct {
	instances, workers []*InstanceView
	listeners          Listeners
	hosts              []string
	names              []*item // sorted by compareKeys
	kinds              []PortKind
	bases              map[string]*base // by data centre
}

// A base holds the namespaces and aliases of a data centre.
type base struct {
	namespaces trie[int]
	branches   trie[int]
	claims     map[string][]*item // by alias; sorted by namespace and name
}

// service returns the topic's service in a data centre, or nil. st may be nil.
func (st *topicState) service(dc string) *ServiceView {
	if st != nil {
		for i := range st.sites {
			if st.sites[i].dc == dc {
				return st.sites[i].view
			}
		}
	}
	return nil
}

// next returns the topic's state after an update, other than a refusal, in the frame f. st is nil
// for a new topic.
func (st *topicState) next(sub *subscription, u *follow.Update, f *follow.Frame) *topicState {
	n := &topicState{sub: sub, history: f.Cluster.History, digest: u.Digest, rev: f.Rev}
	switch {
	case st == nil:
		n.items = applyUpdate(nil, u)
	case st.history != n.history:
		n.items = applyUpdate(nil, u)
		st = nil // its views have revisions of the other history
	case u.Mode == follow.Delta:
		n.items, n.retained = applyUpdate(st.items, u), st.retained
		if n.rev = max(st.rev, u.Rev); len(st.sites) == 0 || u.Rev <= st.rev && n.changesService(st) {
			n.rev = max(n.rev, f.Rev)
		}
	case u.Digest == st.digest:
		// The topic may have changed and changed back, which another member's clients have seen.
		rev := min(max(st.rev, u.Rev), f.Rev)
		if rev == st.rev {
			return st
		}
		*n = *st
		n.rev = rev
		return n
	default:
		// A complete state does not show when records were removed, so rev is the frame's.
		n.items, n.retained = applyUpdate(st.items, u), st.retained
	}
	n.dropReplaced()
	n.derive(st)
	return n
}

// changesService reports whether st differs from old in more than the addresses of hosts.
func (st *topicState) changesService(old *topicState) bool { return !sameContent(st.items, old.items) }

func sameContent(a, b []*item) bool {
	return slices.EqualFunc(a, b, func(x, y *item) bool { return x == y || x.content == y.content })
}

// derive sets the derived fields. It shares unchanged views with old, which may be nil.
func (st *topicState) derive(old *topicState) {
	if st.sub.topic.kind == kindService {
		st.deriveSites(old)
		return
	}
	st.listing = new(listing)
	if st.sub.topic.kind == kindBase {
		st.bases = deriveBases(st.items)
		return
	}
	for current, retained := range pairItems(st.items, st.retained) {
		switch it := cmp.Or(retained, current); {
		case it.Kind == follow.Host:
			if it.isAt(st.sub.topic.ip) {
				st.hosts = append(st.hosts, it.ID)
			}
		case it.summary != nil:
			st.names = append(st.names, it)
			st.kinds = append(st.kinds, it.summary.PortKinds...)
		case it.view == nil:
		case it.view.Instance.Worker:
			st.workers = append(st.workers, it.view)
		default:
			st.instances = append(st.instances, it.view)
		}
	}
	slices.Sort(st.hosts)
	slices.SortFunc(st.kinds, comparePortKinds)
	st.kinds = slices.Clone(slices.Compact(st.kinds))
	if st.sub.topic.kind != kindAddr || len(st.instances) == 0 {
		return
	}
	if old != nil && slices.EqualFunc(st.instances, old.instances, sameListener) {
		st.listeners = old.listeners
		return
	}
	refs := make([]discovery.Ref, len(st.instances))
	for i, v := range st.instances {
		refs[i] = v.Instance.Ref()
	}
	st.listeners = Listeners{slices.Collect(slices.Chunk(refs, maxRun))}
}

// sameListener reports whether replacing a with b leaves the result of Snapshot.At the same.
func sameListener(a, b *InstanceView) bool {
	return a == b || a.Instance.Ref() == b.Instance.Ref() && a.Instance.Node == b.Instance.Node &&
		sameListeners(a.Instance.Endpoints, b.Instance.Endpoints)
}

func (st *topicState) deriveSites(old *topicState) {
	for rest := st.items; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].DC == rest[0].DC {
			n++
		}
		site := serviceSite{dc: rest[0].DC, items: rest[:n]}
		if site.view = old.unchangedView(site); site.view == nil {
			site.view = st.buildView(site.items)
		}
		if rest = rest[n:]; site.view != nil {
			st.sites = append(st.sites, site)
		}
	}
	st.addRetained()
}

// unchangedView returns the view that st has for the site's items, or nil. st may be nil.
func (st *topicState) unchangedView(site serviceSite) *ServiceView {
	if st != nil {
		for _, s := range st.sites {
			if s.dc == site.dc && s.view.RetainedSince.IsZero() && sameContent(s.items, site.items) {
				return s.view
			}
		}
	}
	return nil
}

// buildView returns the service that consists of the items, or nil if none of them is usable.
func (st *topicState) buildView(items []*item) *ServiceView {
	ns, name := st.sub.topic.scope, st.sub.topic.name
	v := &ServiceView{NS: ns, Name: name, Policy: discovery.Service{NS: ns, Name: name}, Rev: st.rev}
	for i, it := range items {
		switch {
		case it.policy != nil:
			v.Policy, v.HasPolicy, v.policyRev = *it.policy, true, it.policyRev
		case it.view == nil:
		case it.view.Instance.Worker:
			v.Workers = append(v.Workers, it.view)
		default:
			v.Instances = append(slices.Grow(v.Instances, len(items)-i), it.view)
		}
	}
	if !v.HasPolicy && len(v.Instances)+len(v.Workers) == 0 {
		return nil
	}
	v.selectAll(func(*InstanceView) {})
	return v
}

func deriveBases(items []*item) map[string]*base {
	bases := map[string]*base{}
	b := newBuilder(nil)
	for _, it := range items {
		at := bases[it.DC]
		if at == nil {
			at = &base{claims: map[string][]*item{}}
			bases[it.DC] = at
		}
		switch it.Kind { //nolint:exhaustive // the topic has no other records
		case follow.Namespace:
			at.namespaces.set(b.e, it.NS, 1)
		case follow.Alias:
			at.claims[it.ID] = append(at.claims[it.ID], it)
			b.snap.branches = at.branches
			b.countAncestors(it.ID, 1)
			at.branches = b.snap.branches
		}
	}
	return bases
}
