package catalog

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// A builder derives one snapshot from the previous one by copy-on-write. A mirror feeds it with
// keys and a draft with the records of topics. It is not safe for concurrent use.
type builder struct {
	e    *edit
	snap Snapshot
	// changed holds the views that this builder has created and may modify in place, and nil for
	// the services that it has removed.
	changed map[ServiceName]*ServiceView
	// touchedHosts holds the nodes for which the result of Snapshot.Host may have changed.
	touchedHosts map[string]bool
	// renamed is set if the result of Snapshot.Names must be computed again for a partial snapshot.
	renamed bool
}

func newBuilder(from *Snapshot) *builder {
	b := &builder{e: new(edit), changed: map[ServiceName]*ServiceView{}}
	if from != nil {
		b.snap = *from
		b.snap.spared, b.snap.probed, b.snap.prober, b.snap.origin = nil, nil, nil, nil
		b.snap.amended = nil
	}
	return b
}

// publish returns the finished snapshot. The builder must not modify it afterwards.
func (b *builder) publish(rev int64, syncedAt time.Time) *Snapshot {
	b.finish()
	b.snap.rev, b.snap.syncedAt = rev, syncedAt
	return new(b.snap)
}

// finish computes what depends on more than one record.
func (b *builder) finish() {
	for _, v := range b.changed {
		if v == nil {
			continue
		}
		if cap(v.Instances) > len(v.Instances)*5/4+1 {
			v.Instances = slices.Clone(v.Instances) // frees the spare capacity
		}
		v.selectAll(func(n *InstanceView) {
			// In a partial snapshot, only a node's own topic lists the current instances there.
			if b.snap.part == nil || b.snap.retains(n.Instance.Ref(), false) {
				b.addToNode(n)
			}
		})
	}
	if b.renamed && b.snap.part != nil {
		b.snap.names = b.snap.listNames()
	}
	b.e = nil
}

// changedServices returns the services changed so far.
func (b *builder) changedServices() []ServiceName {
	return slices.AppendSeq(make([]ServiceName, 0, len(b.changed)), maps.Keys(b.changed))
}

// reuse lets the builder's snapshot share unchanged services with the previous snapshot, the
// argument old. The builder's snapshot must come from a full listing at revision rev. reuse returns
// the names of the added, changed and removed services.
//
// Nothing is shared if the cluster may have been restored or replaced between the two snapshots.
// That is the case if the listing is older than the previous snapshot, if that snapshot was loaded
// from a file, or if the argument replaced is true.
func (b *builder) reuse(old *Snapshot, rev int64, replaced bool) []ServiceName {
	if old == nil {
		return b.changedServices()
	}
	comparable := rev >= old.rev && !old.fromFile && !replaced
	var changed []ServiceName
	for key, v := range b.snap.services.all() {
		o, ok := old.services.get(key)
		if ok && comparable && sameService(o, v) {
			b.snap.services.set(b.e, key, o)
			continue
		}
		// The service has changed, but a full listing does not show at which revision an instance
		// was removed. Assume the latest revision.
		v.Rev = rev
		changed = append(changed, ServiceName{v.NS, v.Name})
	}
	for key, o := range old.services.all() {
		if _, ok := b.snap.services.get(key); !ok {
			changed = append(changed, ServiceName{o.NS, o.Name})
		}
	}

	changed = slices.Concat(changed, old.keptServices(), b.snap.keptServices())
	slices.SortFunc(changed, compareNames)
	return slices.Compact(changed)
}

// sameService reports whether two views are equal. Equal revisions are not enough, so it also
// compares contents. There are two reasons: a deleted key leaves no revision behind, and a store
// without a history ID may have been replaced by another with the same revisions.
func sameService(a, b *ServiceView) bool {
	as, bs := a.WithWorkers(), b.WithWorkers()
	if a.HasPolicy != b.HasPolicy || a.policyRev != b.policyRev || len(as) != len(bs) || !a.RetainedSince.Equal(b.RetainedSince) ||
		!reflect.DeepEqual(&a.Policy, &b.Policy) {
		return false
	}
	for i, x := range as {
		y := bs[i]
		if x == y {
			continue
		}
		if x.Rev != y.Rev || x.Lease != y.Lease || x.Suspect != y.Suspect || x.contact != y.contact || !sameOverride(x.Override, y.Override) ||
			!reflect.DeepEqual(x.Health, y.Health) || !reflect.DeepEqual(&x.Instance, &y.Instance) {
			return false
		}
	}
	return true
}

func sameOverride(a, b *registry.Override) bool { return a == b || a != nil && b != nil && *a == *b }

// service returns a mutable view of the service, creating it if needed.
func (b *builder) service(ns, name string) *ServiceView {
	if v := b.changed[ServiceName{ns, name}]; v != nil {
		return v
	}
	key := ns + "/" + name
	v, ok := b.snap.services.get(key)
	n := &ServiceView{NS: ns, Name: name, Policy: registry.Service{NS: ns, Name: name}}
	if ok {
		*n = *v
		n.Workers = slices.Clone(v.Workers)
		n.Instances = append(make([]*InstanceView, 0, len(v.Instances)+1), v.Instances...)
	} else {
		addCount(b.e, &b.snap.namespaces, ns, 1)
	}
	b.snap.services.set(b.e, key, n)
	b.changed[n.name()] = n
	return n
}

// finishService updates the revision of a modified service, and removes the service if it is empty.
func (b *builder) finishService(v *ServiceView, rev int64) {
	v.Rev = max(v.Rev, rev)
	if v.HasPolicy || len(v.Instances)+len(v.Workers) > 0 {
		return
	}
	b.changed[v.name()] = nil
	b.snap.services.remove(b.e, v.NS+"/"+v.Name)
	addCount(b.e, &b.snap.namespaces, v.NS, -1)
}

// putPolicy sets a service's policy and its claims to aliases.
func (b *builder) putPolicy(p registry.Service, rev int64) {
	v := b.service(p.NS, p.Name)
	b.setAliases(v, p.Aliases, rev)
	v.setPolicy(&p, rev)
	b.finishService(v, rev)
}

func (b *builder) deletePolicy(ns, name string, rev int64) {
	if old := b.snap.stored(ns, name); old == nil || !old.HasPolicy {
		return
	}
	v := b.service(ns, name)
	b.setAliases(v, nil, rev)
	v.setPolicy(nil, 0)
	b.finishService(v, rev)
}

// setPolicy sets the policy of an unpublished service, or removes it if p is nil.
func (s *ServiceView) setPolicy(p *registry.Service, rev int64) {
	if s.HasPolicy = p != nil; s.HasPolicy {
		s.Policy, s.policyRev = *p, rev
	} else {
		s.Policy, s.policyRev = registry.Service{NS: s.NS, Name: s.Name}, 0
	}
}

// putInstance stores an instance record and keeps the existing health and override.
func (b *builder) putInstance(ref registry.Ref, n *InstanceView) {
	if old := b.snap.Instance(ref.NS, ref.Svc, ref.ID); old != nil {
		n.Health, n.Override = old.Health, old.Override
	}
	b.place(ref, n, n.Rev)
}

// putHealth sets an instance's health (nil for none) and reports whether the instance exists.
func (b *builder) putHealth(ref registry.Ref, h *registry.Health, rev int64) bool {
	return b.updateInstance(ref, rev, func(n *InstanceView) { n.Health = h })
}

// putOverride sets an instance's override (nil for none) if the instance exists.
func (b *builder) putOverride(ref registry.Ref, o *registry.Override, rev int64) {
	if old := b.snap.Instance(ref.NS, ref.Svc, ref.ID); old != nil && old.Override != o {
		b.updateInstance(ref, rev, func(n *InstanceView) { n.Override = o })
	}
}

// updateInstance applies update to a copy of an instance's view and reports whether the instance
// exists.
func (b *builder) updateInstance(ref registry.Ref, rev int64, update func(*InstanceView)) bool {
	old := b.snap.Instance(ref.NS, ref.Svc, ref.ID)
	if old == nil {
		return false
	}
	n := *old
	update(&n)
	// Keep the highest revision, which sameService needs. A listing delivers records in key order,
	// so rev may be lower than old.Rev.
	n.Rev = max(old.Rev, rev)
	b.place(ref, &n, rev)
	return true
}

// place stores the instance view n in its service and in the indexes.
func (b *builder) place(ref registry.Ref, n *InstanceView, rev int64) {
	// Write only if necessary, because an unchanged view may be shared with a published snapshot.
	if status := registry.Effective(&n.Instance, n.Health, n.Override,
		n.Suspect); n.Status != status || n.Serving != status.Serving() {
		n.Status, n.Serving = status, status.Serving()
	}
	v := b.service(ref.NS, ref.Svc)
	b.index(v, b.putMember(v, n), n)
	b.finishService(v, rev)
}

// deleteInstance removes an instance and returns the health it had.
func (b *builder) deleteInstance(ref registry.Ref, rev int64) *registry.Health {
	if b.snap.Instance(ref.NS, ref.Svc, ref.ID) == nil {
		return nil
	}
	v := b.service(ref.NS, ref.Svc)
	old := b.removeMember(v, ref.ID)
	b.index(v, old, nil)
	b.finishService(v, rev)
	return old.Health
}

// putMember stores an instance or a worker in its service, but not in the indexes. It returns the
// view with the same ID that it has replaced, or nil.
func (b *builder) putMember(v *ServiceView, n *InstanceView) (old *InstanceView) {
	list := &v.Instances
	if n.Instance.Worker {
		list = &v.Workers
	}
	i, found := findID(*list, n.Instance.ID)
	if found {
		old, (*list)[i] = (*list)[i], n
		return old
	}
	old = b.removeMember(v, n.Instance.ID) // from the other list
	*list = slices.Insert(*list, i, n)
	if !n.Instance.Worker {
		b.snap.instances++
	}
	return old
}

// removeMember takes an instance or a worker out of its service, but not out of the indexes. It
// returns the removed view, or nil.
func (b *builder) removeMember(v *ServiceView, id string) (old *InstanceView) {
	if i, ok := findID(v.Instances, id); ok {
		old = v.Instances[i]
		v.Instances = slices.Delete(v.Instances, i, i+1)
		b.snap.instances--
	} else if i, ok := findID(v.Workers, id); ok {
		old = v.Workers[i]
		v.Workers = slices.Delete(v.Workers, i, i+1)
	}
	return old
}

// nodeList holds the instances of one node. Only the builder that created it may modify it.
type nodeList struct {
	owner *edit
	views []*InstanceView // sorted by compareViews
}

// mutableNode returns a mutable instance list for the node.
func (b *builder) mutableNode(nodes *trie[*nodeList], node string) *nodeList {
	l, ok := nodes.get(node)
	if ok && l.owner == b.e {
		return l
	}
	if h, known := b.snap.hosts.get(node); known && (h.Lost || b.snap.replica) {
		b.touchHost(node)
	}
	n := &nodeList{owner: b.e}
	if ok {
		n.views = append(make([]*InstanceView, 0, len(l.views)+1), l.views...)
	}
	nodes.set(b.e, node, n)
	return n
}

// indexNode replaces one view of an instance with another in the lists of the nodes. Either may be
// nil.
func (b *builder) indexNode(old, now *InstanceView) {
	if old != nil && (now == nil || old.Instance.Node != now.Instance.Node || old.Instance.Worker != now.Instance.Worker) {
		b.removeFromNode(old)
	}
	if now != nil {
		b.addToNode(now)
	}
}

func (b *builder) addToNode(n *InstanceView) {
	if n.Instance.Node == "" {
		return
	}
	l := b.mutableNode(b.nodesOf(n), n.Instance.Node)
	if i, ok := slices.BinarySearchFunc(l.views, n, compareViews); ok {
		l.views[i] = n
	} else {
		l.views = slices.Insert(l.views, i, n)
	}
}

func (b *builder) removeFromNode(n *InstanceView) {
	if n.Instance.Node == "" {
		return
	}
	l := b.mutableNode(b.nodesOf(n), n.Instance.Node)
	if i, ok := slices.BinarySearchFunc(l.views, n, compareViews); ok {
		l.views = slices.Delete(l.views, i, i+1)
	}
	if len(l.views) == 0 {
		b.nodesOf(n).remove(b.e, n.Instance.Node)
	}
}

func compareViews(a, b *InstanceView) int { return compareRefs(a.Instance.Ref(), b.Instance.Ref()) }
