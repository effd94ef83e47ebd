package catalog

import (
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
)

// builder makes the next snapshot from the last one: it copies what it changes, once, and shares the rest. It is used
// by one goroutine, for one snapshot.
type builder struct {
	e       *edit
	snap    Snapshot
	touched map[*ServiceView]bool // views made by this builder: changed in place
	changed map[ServiceName]bool
}

func newBuilder(from *Snapshot) *builder {
	b := &builder{e: new(edit), touched: map[*ServiceView]bool{}, changed: map[ServiceName]bool{}}
	if from != nil {
		b.snap = *from
	}
	return b
}

// publish ends the builder.
func (b *builder) publish(rev int64, syncedAt time.Time) *Snapshot {
	b.snap.rev, b.snap.syncedAt = rev, syncedAt
	out := b.snap
	b.e, b.touched = nil, nil
	return &out
}

// names returns the services changed so far.
func (b *builder) names() []ServiceName {
	out := make([]ServiceName, 0, len(b.changed))
	for n := range b.changed {
		out = append(out, n)
	}
	return out
}

// reuse compares a builder that holds a full listing at revision rev with the snapshot before it: services that are the
// same are taken over from old, so that their pointers stay; the names of the others, and of those gone, are returned.
// A listing older than old comes from a store that was restored: its revisions prove nothing, and nothing is reused. What a file had
// may be of such a store whatever its revision, and so is a listing that has replaced old's history.
func (b *builder) reuse(old *Snapshot, rev int64, replaced bool) []ServiceName {
	if old == nil {
		return b.names()
	}
	comparable := rev >= old.rev && !old.remembered && !replaced
	var changed []ServiceName
	for key, v := range b.snap.services.all() {
		o, ok := old.services.get(key)
		if ok && comparable && sameService(o, v) {
			b.snap.services.set(b.e, key, o)
			continue
		}
		v.Rev = rev // what changed, and when, isn't known: a removal leaves no trace
		changed = append(changed, ServiceName{v.NS, v.Name})
	}
	for key, o := range old.services.all() {
		if _, ok := b.snap.services.get(key); !ok {
			changed = append(changed, ServiceName{o.NS, o.Name})
		}
	}
	return changed
}

// sameService compares contents as well as revisions: a deletion leaves no revision, and a store
// that reports no history may have been replaced by one with the same revisions.
func sameService(a, b *ServiceView) bool {
	as, bs := a.WithWorkers(), b.WithWorkers()
	if a.HasPolicy != b.HasPolicy || a.policyRev != b.policyRev || len(as) != len(bs) || !a.RetainedSince.Equal(b.RetainedSince) ||
		!reflect.DeepEqual(&a.Policy, &b.Policy) {
		return false
	}
	for i, x := range as {
		y := bs[i]
		if x.Rev != y.Rev || x.Lease != y.Lease || x.Suspect != y.Suspect || !sameOverride(x.Override, y.Override) ||
			!reflect.DeepEqual(x.Health, y.Health) || !reflect.DeepEqual(&x.Instance, &y.Instance) {
			return false
		}
	}
	return true
}

func sameOverride(a, b *discovery.Override) bool { return a == b || a != nil && b != nil && *a == *b }

// service returns a view of the service that may be changed, made if needed.
func (b *builder) service(ns, name string) *ServiceView {
	key := ns + "/" + name
	v, ok := b.snap.services.get(key)
	if ok && b.touched[v] {
		return v
	}
	n := &ServiceView{NS: ns, Name: name, Policy: discovery.Service{NS: ns, Name: name}}
	if ok {
		*n = *v
		n.Workers = slices.Clone(v.Workers)
		n.Instances = append(make([]*InstanceView, 0, len(v.Instances)+1), v.Instances...)
	} else {
		count, _ := b.snap.namespaces.get(ns)
		b.snap.namespaces.set(b.e, ns, count+1)
	}
	b.snap.services.set(b.e, key, n)
	b.touched[n] = true
	b.changed[ServiceName{ns, name}] = true
	return n
}

// settle removes the service if nothing is left of it.
func (b *builder) settle(v *ServiceView, rev int64) {
	v.Rev = max(v.Rev, rev)
	b.protect(v)
	if v.HasPolicy || len(v.Instances)+len(v.Workers) > 0 {
		return
	}
	delete(b.touched, v)
	b.snap.services.remove(b.e, v.NS+"/"+v.Name)
	if count, _ := b.snap.namespaces.get(v.NS); count > 1 {
		b.snap.namespaces.set(b.e, v.NS, count-1)
	} else {
		b.snap.namespaces.remove(b.e, v.NS)
	}
}

// protect sends traffic to instances that aren't well either, while nearly none is and the policy wants it so.
func (b *builder) protect(v *ServiceView) {
	if v.Policy.ProtectThreshold == 0 && !v.Protected {
		return
	}
	well, ill := 0, 0
	for _, i := range v.Instances {
		if i.Status.Serving() {
			well++
		} else if i.Status == discovery.StatusCritical {
			ill++
		}
	}
	v.Protected = ill > 0 && float64(well) <= v.Policy.ProtectThreshold*float64(well+ill) && v.Policy.ProtectThreshold > 0
	v.Serving = well
	if v.Protected {
		v.Serving += ill
	}
	for k, i := range v.Instances {
		if serving := i.Status.Serving() || v.Protected && i.Status == discovery.StatusCritical; serving != i.Serving {
			n := *i
			n.Serving = serving
			v.Instances[k] = &n
			b.enterNode(&n)
		}
	}
}

func (b *builder) putPolicy(p discovery.Service, rev int64) {
	v := b.service(p.NS, p.Name)
	b.rename(v, p.Aliases)
	v.Policy, v.HasPolicy, v.policyRev = p, true, rev
	b.settle(v, rev)
}

// rename takes a service's aliases from it and gives it others.
func (b *builder) rename(v *ServiceView, aliases []string) {
	key := v.NS + "/" + v.Name
	for _, a := range v.Policy.Aliases {
		b.countAbove(a, -1)
		claims, _ := b.snap.aliases.get(a)
		claims = slices.DeleteFunc(slices.Clone(claims), func(k string) bool { return k == key })
		if len(claims) == 0 {
			b.snap.aliases.remove(b.e, a)
		} else {
			b.snap.aliases.set(b.e, a, claims)
		}
	}
	for _, a := range aliases {
		b.countAbove(a, 1)
		claims, _ := b.snap.aliases.get(a)
		if i, there := slices.BinarySearch(claims, key); !there {
			b.snap.aliases.set(b.e, a, slices.Insert(slices.Clone(claims), i, key))
		}
	}
}

func (b *builder) deletePolicy(ns, name string, rev int64) {
	if old := b.snap.Service(ns, name); old == nil || !old.HasPolicy {
		return
	}
	v := b.service(ns, name)
	b.rename(v, nil)
	v.Policy, v.HasPolicy, v.policyRev = discovery.Service{NS: ns, Name: name}, false, 0
	b.settle(v, rev)
}

// putInstance stores the record; the health and the override that the instance has stay.
func (b *builder) putInstance(ref discovery.Ref, n *InstanceView) {
	if old := b.snap.Instance(ref.NS, ref.Svc, ref.ID); old != nil {
		n.Health, n.Override = old.Health, old.Override
	}
	b.place(ref, n, n.Rev)
}

// putHealth gives an instance health, nil for none, and reports whether there is such an instance.
func (b *builder) putHealth(ref discovery.Ref, h *discovery.Health, rev int64) bool {
	return b.change(ref, rev, func(n *InstanceView) { n.Health = h })
}

// putOverride gives an instance an override, nil for none. Without such an instance it does nothing.
func (b *builder) putOverride(ref discovery.Ref, o *discovery.Override, rev int64) {
	if old := b.snap.Instance(ref.NS, ref.Svc, ref.ID); old != nil && old.Override != o {
		b.change(ref, rev, func(n *InstanceView) { n.Override = o })
	}
}

// change changes what goes with an instance, and reports whether there is such an instance.
func (b *builder) change(ref discovery.Ref, rev int64, how func(*InstanceView)) bool {
	old := b.snap.Instance(ref.NS, ref.Svc, ref.ID)
	if old == nil {
		return false
	}
	n := *old
	how(&n)
	n.Rev = max(old.Rev, rev) // a listing comes in key order; sameService needs the newest revision
	b.place(ref, &n, rev)
	return true
}

// suspect marks the instances of leases as they stand in marks. No index leads from a lease to its instances: that many
// are lost at once is rare, and then most of them are looked at anyway.
func (b *builder) suspect(marks map[int64]mark) {
	var found []*InstanceView
	for _, v := range b.snap.services.all() {
		for _, i := range v.WithWorkers() {
			if _, ok := marks[i.Lease]; ok { // a mark that came and went moves the revision, too
				found = append(found, i)
			}
		}
	}
	for _, i := range found {
		m := marks[i.Lease]
		b.change(i.Instance.Ref(), m.rev, func(n *InstanceView) { n.Suspect = m.suspect })
	}
}

// place puts a view at its place in service and node.
func (b *builder) place(ref discovery.Ref, n *InstanceView, rev int64) {
	n.Status = discovery.Effective(&n.Instance, n.Health, n.Override, n.Suspect)
	n.Serving = n.Status.Serving()
	v := b.service(ref.NS, ref.Svc)
	if n.Instance.Worker {
		b.placeWorker(v, n)
		b.settle(v, rev)
		return
	}
	b.removeWorker(v, ref.ID)
	i, ok := v.find(ref.ID)
	var old *InstanceView
	if ok {
		old = v.Instances[i]
		v.count(old, -1)
		if old.Instance.Node != n.Instance.Node {
			b.leaveNode(old)
		}
		v.Instances[i] = n
	} else {
		v.Instances = slices.Insert(v.Instances, i, n)
		b.snap.instances++
	}
	v.count(n, 1)
	b.enterNode(n)
	b.index(v, old, n)
	b.settle(v, rev)
}

func (s *ServiceView) count(i *InstanceView, by int) {
	if i.Serving {
		s.Serving += by
	}
}

// deleteInstance removes an instance and returns the health it had.
func (b *builder) deleteInstance(ref discovery.Ref, rev int64) *discovery.Health {
	if b.snap.Instance(ref.NS, ref.Svc, ref.ID) == nil {
		return nil
	}
	v := b.service(ref.NS, ref.Svc)
	health := v.Instance(ref.ID).Health
	b.remove(v, ref.ID)
	b.settle(v, rev)
	return health
}

// remove takes an instance or a worker, if there is one, out of its service and the indexes.
func (b *builder) remove(v *ServiceView, id string) {
	i, ok := v.find(id)
	if !ok {
		b.removeWorker(v, id)
		return
	}
	old := v.Instances[i]
	v.count(old, -1)
	v.Instances = slices.Delete(v.Instances, i, i+1)
	b.snap.instances--
	b.leaveNode(old)
	b.index(v, old, nil)
}

// nodeList is the instances of one node, changed in place only by the builder that made it.
type nodeList struct {
	owner *edit
	views []*InstanceView // sorted by compareViews
}

// ownNode returns a list of the node that may be changed.
func (b *builder) ownNode(nodes *trie[*nodeList], node string) *nodeList {
	l, ok := nodes.get(node)
	if ok && l.owner == b.e {
		return l
	}
	n := &nodeList{owner: b.e}
	if ok {
		n.views = append(make([]*InstanceView, 0, len(l.views)+1), l.views...)
	}
	nodes.set(b.e, node, n)
	return n
}

func (b *builder) enterNode(n *InstanceView) {
	if n.Instance.Node == "" {
		return
	}
	l := b.ownNode(b.nodesOf(n), n.Instance.Node)
	if i, ok := slices.BinarySearchFunc(l.views, n, compareViews); ok {
		l.views[i] = n
	} else {
		l.views = slices.Insert(l.views, i, n)
	}
}

func (b *builder) leaveNode(n *InstanceView) {
	if n.Instance.Node == "" {
		return
	}
	l := b.ownNode(b.nodesOf(n), n.Instance.Node)
	if i, ok := slices.BinarySearchFunc(l.views, n, compareViews); ok {
		l.views = slices.Delete(l.views, i, i+1)
	}
	if len(l.views) == 0 {
		b.nodesOf(n).remove(b.e, n.Instance.Node)
	}
}

func compareViews(a, b *InstanceView) int {
	if c := strings.Compare(a.Instance.NS, b.Instance.NS); c != 0 {
		return c
	}
	if c := strings.Compare(a.Instance.Svc, b.Instance.Svc); c != 0 {
		return c
	}
	return strings.Compare(a.Instance.ID, b.Instance.ID)
}
