package catalog

import (
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/sdk"
)

// A mirror builds snapshots from feed events. Only the feed's goroutine uses it.
type mirror struct {
	c      *Catalog
	b      *builder
	resync bool
	// resumed is set if the snapshot being built is the previous one plus its differences from the
	// store. It then counts as a listing.
	resumed bool
	// replaced is set if the cluster was restored or replaced since the last snapshot.
	replaced bool
	dc       string // the linked data centre; empty for the local registry
	// orphans holds health records without an instance. A listing returns health keys before
	// instance keys, and a watch may deliver them in either order.
	orphans     map[registry.Ref]orphan
	mostOrphans int // the largest size of that map
	// The overrides map holds the overrides of all instances, including deregistered ones. An
	// override outlives its instance and applies again if the instance registers again.
	overrides map[registry.Ref]override
	// nodes holds the node overrides, by node name.
	nodes map[string]override
	// The suspects map holds the marks of the suspect leases. The marks map holds the changes to
	// those that belong to the snapshot being built.
	suspects map[int64]suspectMark
	marks    map[int64]suspectMark
	logged   map[string]bool
	leases   leaseIndex
	shared   sharer
}

type orphan struct {
	health *registry.Health
	rev    int64
}

type override struct {
	value *registry.Override
	rev   int64
}

func newMirror(c *Catalog) *mirror { return &mirror{c: c, logged: map[string]bool{}} }

// Begin starts building a snapshot. If resync is true, the snapshot starts empty. Otherwise it
// starts as a copy of the previous one.
func (m *mirror) Begin(resync bool) {
	m.resync, m.resumed, m.replaced = resync, false, false
	if resync {
		m.b, m.orphans, m.overrides = newBuilder(nil), map[registry.Ref]orphan{}, map[registry.Ref]override{}
		m.suspects, m.marks, m.nodes, m.leases = map[int64]suspectMark{}, nil, map[string]override{}, leaseIndex{}
		m.b.snap.dc, m.b.snap.replica = m.dc, m.dc != ""
	} else {
		m.b = newBuilder(m.c.snap.Load())
	}
}

// BeginResume implements cachefile.Resumer.
func (m *mirror) BeginResume() {
	m.Begin(false)
	m.resumed = true
}

// Apply adds one event to the snapshot being built.
func (m *mirror) Apply(ev sdk.Event) {
	if m.apply(m.b, ev) && !m.resync && !m.resumed {
		m.c.events.Add(1)
	}
}

// Commit publishes the snapshot.
func (m *mirror) Commit(rev int64) {
	m.applyMarks()
	old := m.c.snap.Load()
	ch := Change{Old: old, Resync: m.resync || m.resumed}
	if ch.Resync {
		m.inherit(old, rev)
	}
	if m.resync {
		ch.Services = m.b.reuse(old, rev, m.replaced)
	} else {
		ch.Services = m.b.changedServices()
	}
	if ch.Resync {
		m.b.snap.fromFile = false
		// Treat every service as changed at rev, unless the store has not changed at all. A service
		// that looks unchanged may have changed and changed back while the watch was down, and a
		// client of another member may have seen the intermediate state.
		m.b.snap.first = rev
		if old != nil && old.rev == rev && !m.replaced {
			m.b.snap.first = old.first
		}
		ch.New = m.b.publish(rev, time.Now())
		m.c.resyncs.Add(1)
	} else {
		ch.New = m.b.publish(rev, old.syncedAt)
	}
	ch.Hosts = m.b.changedHosts(old, m.resync)
	m.c.publish(ch)
}

// ObserveHistory implements cache.HistoryObserver.
func (m *mirror) ObserveHistory(id string, replaced bool) {
	m.b.snap.history, m.replaced = id, replaced
}

// inherit makes a listing retain instances from the snapshot that consumers have seen last. That is
// old, unless the catalog belongs to a follower that serves a partial snapshot.
func (m *mirror) inherit(old *Snapshot, rev int64) {
	var served *Snapshot
	if m.c.served != nil {
		served = m.c.served()
	}
	switch {
	case served != nil && served.part != nil:
		m.b.releaseUntil(time.Now(), rev) // a resumed snapshot has what old retained
		m.b.retainFrom(served, served.replacedBy(m.b.snap.history), rev)
	case m.resync:
		m.b.retainFrom(old, m.replaced, rev)
	}
	m.b.overrideRetained(rev, m.overrideOf)
}

// Remember publishes the snapshot that was loaded from the file named by Config.File.
func (m *mirror) Remember(rev int64, at time.Time) {
	m.applyMarks()
	if f := m.c.retained; f != nil {
		f.load(m.b, rev)
		m.b.overrideRetained(rev, m.overrideOf)
	}
	m.b.snap.first, m.b.snap.fromFile = rev, true
	m.c.publish(Change{New: m.b.publish(rev, at), Services: m.b.changedServices(), Hosts: m.b.changedHosts(nil, true), Resync: true})
}

// dropOrphan forgets an orphan. In a listing nearly all health records are orphans at first, and a
// map never shrinks, so the map is rebuilt whenever it has become mostly empty.
func (m *mirror) dropOrphan(ref registry.Ref) {
	m.mostOrphans = max(m.mostOrphans, len(m.orphans))
	delete(m.orphans, ref)
	if m.mostOrphans > 64 && len(m.orphans) < m.mostOrphans/4 {
		m.orphans, m.mostOrphans = maps.Collect(maps.All(m.orphans)), 0
	}
}

// publish attaches the current links to a new registry snapshot and publishes it.
func (c *Catalog) publish(ch Change) {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	if ch.Old != nil {
		ch.Old = c.snap.Load()
		ch.New.links = ch.Old.links
	}
	c.expireWhole(&ch)
	c.publishLocked(ch)
	if ch.New.retaining() || ch.Resync {
		chanutil.Signal(c.retaining)
	}
	if ch.New.dc != "" {
		chanutil.Signal(c.named)
	}
}

// publishLocked makes ch.New the current snapshot and notifies the catalog's consumers.
func (c *Catalog) publishLocked(ch Change) {
	ch.New = ch.New.withAmended(nil)
	c.grace.apply(&ch)
	applyObservations(&ch, c.observed)
	if c.prober != nil {
		c.prober.apply(&ch)
	}
	c.snap.Store(ch.New)
	c.wake()
	c.publishes.Add(1)
	select {
	case <-c.synced:
	default:
		close(c.synced)
	}
	relinked := ch.Old != nil && (ch.Old.dc != ch.New.dc || ch.Old.LinksKnown() != ch.New.LinksKnown())
	listed := len(ch.Services) + len(ch.Far) + len(ch.Hosts) + len(ch.Names) + len(ch.Learned) + len(ch.Refused)
	if c.cfg.OnChange != nil && (ch.Resync || listed > 0 || relinked || ch.unlisted) {
		c.cfg.OnChange(ch)
	}
	if c.relay != nil {
		c.relay(ch)
	}
	chanutil.Signal(c.updates)
}

// apply applies one event to b and reports whether the event's key is relevant to the catalog.
func (m *mirror) apply(b *builder, ev sdk.Event) bool {
	if lease, ok := registry.ParseSuspect(ev.KV.Key); ok {
		m.applySuspect(lease, ev)
		return true
	}
	if ev.KV.Key == linkstate.NameKey {
		b.snap.dc = string(ev.KV.Value)
		return true
	}
	if node, ok := strings.CutPrefix(ev.KV.Key, hostrecord.AddressPrefix); ok {
		m.applyHost(b, node, ev)
		return true
	}
	if ref, ok := kept.ParseKey(ev.KV.Key); ok {
		m.applyKept(b, ref, ev)
		return true
	}
	kind, ref, err := registry.ParseKey(ev.KV.Key)
	if kind == registry.KindOther {
		return false
	}
	b.snap.undecodable.remove(b.e, ev.KV.Key)
	if err != nil {
		if ev.Type != sdk.Delete {
			m.decodeError(ev.KV.Key, err)
		}
		return true
	}
	rev := ev.KV.ModRevision
	switch kind {
	case registry.KindService:
		m.applyPolicy(b, ref, ev, rev)
	case registry.KindInstance:
		m.applyInstance(b, ref, ev, rev)
	case registry.KindHealth:
		m.applyHealth(b, ref, ev, rev)
	case registry.KindOverride:
		m.applyOverride(b, ref, ev, rev)
	case registry.KindNodeOverride:
		m.applyNodeOverride(b, ref.ID, ev, rev)
		if h, ok := b.snap.hosts.get(ref.ID); ok {
			b.putHost(ref.ID, h.withOverride(m.nodes[ref.ID].value))
		}
	}
	return true
}

func (m *mirror) applyPolicy(b *builder, ref registry.Ref, ev sdk.Event, rev int64) {
	if ev.Type != sdk.Delete {
		p, err := registry.DecodeService(ref.NS, ref.Svc, ev.KV.Value)
		if err == nil {
			b.putPolicy(p, rev)
			return
		}
		m.decodeError(ev.KV.Key, err)
	}
	b.deletePolicy(ref.NS, ref.Svc, rev)
}

func (m *mirror) applyInstance(b *builder, ref registry.Ref, ev sdk.Event, rev int64) {
	m.leases.remove(b.snap.Instance(ref.NS, ref.Svc, ref.ID))
	if ev.Type != sdk.Delete {
		in, err := registry.DecodeInstance(ref, ev.KV.Value)
		if err == nil {
			n := &InstanceView{Instance: in, Rev: rev, Lease: ev.KV.Lease, contact: contact{registered: ev.KV.CreateRevision}}
			m.suspects[n.Lease].apply(n)
			if m.dc != "" {
				// A replica has no leases, so any write may be a new registration.
				n.Instance.DC, n.contact.registered = m.dc, rev
				useWAN(&n.Instance)
			}
			b.noteRegistered(ref, in.Worker, rev)
			m.putInstance(b, ref, n)
			return
		}
		m.decodeError(ev.KV.Key, err)
	}
	if b.snap.retains(ref, false) {
		return // an instance that is being retained stays until a valid record replaces it
	}
	if h := b.deleteInstance(ref, rev); h != nil {
		m.orphans[ref] = orphan{h, rev}
	}
}

// putInstance stores a newly decoded instance together with its health and override.
func (m *mirror) putInstance(b *builder, ref registry.Ref, n *InstanceView) {
	rev, previous := n.Rev, m.previous(ref)
	m.shared.instance(&n.Instance, previous, b.snap.Service(ref.NS, ref.Svc))
	if old := b.snap.Instance(ref.NS, ref.Svc, ref.ID); old != nil {
		n.Health, n.Override = old.Health, old.Override
	}
	if o, ok := m.orphans[ref]; ok {
		m.dropOrphan(ref)
		n.Health, n.Rev = o.health, max(rev, o.rev)
	}
	if m.resync && sameView(previous, n) {
		n = previous // otherwise a listing would double the memory in use
	}
	b.place(n.Instance.Ref(), n, n.Rev)
	m.leases.add(n)
	m.updateOverride(b, ref, n.Instance.Node, rev)
}

// previous returns an instance's view in the last published snapshot, or nil.
func (m *mirror) previous(ref registry.Ref) *InstanceView {
	if s := m.c.snap.Load(); s != nil {
		return s.Instance(ref.NS, ref.Svc, ref.ID)
	}
	return nil
}

// sameView reports whether old, which may be nil, can take the place of n. It must be a view that
// builder.place does not need to modify.
func sameView(old, n *InstanceView) bool {
	return old != nil && old.Rev == n.Rev && old.Lease == n.Lease && old.Suspect == n.Suspect && old.contact == n.contact && old.Health == n.Health &&
		old.Override == n.Override && old.Serving == old.Status.Serving() && reflect.DeepEqual(&old.Instance, &n.Instance)
}

func (m *mirror) applyHealth(b *builder, ref registry.Ref, ev sdk.Event, rev int64) {
	if ev.Type == sdk.Delete {
		m.dropOrphan(ref)
		if !b.snap.retains(ref, false) {
			b.putHealth(ref, nil, rev)
		}
		return
	}
	h, err := registry.DecodeHealth(ref, ev.KV.Value)
	if err != nil {
		// An undecodable health record must not make the instance count as healthy.
		m.decodeError(ev.KV.Key, err)
		h = registry.Health{Status: registry.StatusUnknown}
	}
	shared := m.shared.health(h, m.previous(ref))
	if b.snap.retains(ref, false) || !b.putHealth(ref, shared, rev) {
		m.orphans[ref] = orphan{shared, rev}
	}
}

func (m *mirror) applyOverride(b *builder, ref registry.Ref, ev sdk.Event, rev int64) {
	delete(m.overrides, ref)
	if ev.Type != sdk.Delete {
		o, err := registry.DecodeOverride(ref, ev.KV.Value)
		if err != nil {
			m.decodeError(ev.KV.Key, err)
		}
		m.overrides[ref] = override{&o, rev}
	}
	if i := b.snap.Instance(ref.NS, ref.Svc, ref.ID); i != nil {
		m.updateOverride(b, ref, i.Instance.Node, rev)
	}
}

func (m *mirror) applyNodeOverride(b *builder, node string, ev sdk.Event, rev int64) {
	delete(m.nodes, node)
	if ev.Type != sdk.Delete {
		o, err := registry.DecodeOverride(registry.Ref{ID: node}, ev.KV.Value)
		if err != nil {
			m.decodeError(ev.KV.Key, err)
		}
		m.nodes[node] = override{&o, rev}
	}
	if simbug.On(simbug.HostStaysDrained) && ev.Type == sdk.Delete {
		return
	}
	for _, i := range slices.Concat(b.snap.Node(node), b.snap.NodeWorkers(node)) {
		m.updateOverride(b, i.Instance.Ref(), node, rev)
	}
}

// updateOverride sets the effective override of an instance.
func (m *mirror) updateOverride(b *builder, ref registry.Ref, node string, rev int64) {
	own, all := m.overrides[ref], m.nodes[node]
	b.putOverride(ref, own.value.OnNode(node, all.value), max(rev, own.rev, all.rev))
}

func (m *mirror) overrideOf(ref registry.Ref, node string) *registry.Override {
	return m.overrides[ref].value.OnNode(node, m.nodes[node].value)
}
