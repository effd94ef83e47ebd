package consul

import (
	"maps"
	"reflect"
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/registry/consulnode"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// A topic identifies the data that a result depends on.
type topic struct {
	kind    topicKind
	service catalog.ServiceName // service is set only if kind is oneService or routed.
}

type topicKind uint8

const (
	oneService topicKind = iota
	allRecords           // all instances, but not their health
	allNodes             // as allRecords, and the addresses of hosts
	allHealth            // all instances and hosts, including their health
	linked               // the replicas of other data centres
	// one service, in this data centre and in those that the service fails over to
	routed
	keys // the key-value store, which has its own indexes
	// snapshots has no index. It only wakes its subscribers, after each new snapshot.
	snapshots
)

// A state holds the newest snapshot together with the blocking-query index of one topic.
type state struct {
	snap  *catalog.Snapshot
	index int64
	// offset is the amount added to a revision to get the Consul index; see the type numbering.
	offset int64
	// rewinds counts how often the revision decreased while the history ID stayed the same.
	rewinds int
}

// The indexes type follows the catalog and maintains an index for each topic. When a topic changes,
// it wakes the queries that are blocked on that topic.
//
// A topic's index is normally the revision of its last change. Some changes have no new revision: a
// replica expires, retained instances are dropped, or the replicas lag behind the registry. Such a
// change still increments the index, because clients ignore a result whose index they already have.
type indexes struct {
	numbers numbering

	mu      sync.Mutex // guards the fields below
	snap    *catalog.Snapshot
	offset  int64
	rewinds int
	// The array last holds the latest index for each kind of topic. Its entry for oneService is
	// special: it is the index at which a service was last removed. That index is reported for
	// every service that does not exist.
	last [linked + 1]int64
	// raised holds the blocking-query index of an existing service if that index is higher than the
	// service's revision.
	raised map[topic]int64
	// floor is the lowest index of an existing service. It is 0 unless a snapshot has been partial.
	floor   int64
	waiting map[topic]map[chan struct{}]bool
}

// latest returns the latest state of all instances and their health.
func (x *indexes) latest(c *catalog.Catalog) state { return x.stateOf(c, topic{kind: allHealth}) }

// stateOf returns the latest state of a topic. Its snapshot is nil until the catalog has one.
func (x *indexes) stateOf(c *catalog.Catalog, t topic) state {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.snap == nil {
		snap := c.Snapshot()
		if snap == nil {
			return state{}
		}
		x.resetLocked(snap)
	}
	return state{x.snap, x.indexLocked(t), x.offset, x.rewinds}
}

func (x *indexes) indexLocked(t topic) int64 {
	switch {
	case t.kind != oneService && t.kind != routed:
		return x.last[t.kind]
	case x.snap.Service(t.service.NS, t.service.Name) == nil:
		return x.last[oneService]
	case x.snap.Partial():
		return max(x.raised[t], x.floor)
	}
	return max(x.snap.ServiceRev(t.service.NS, t.service.Name)+x.offset, x.raised[t], x.floor)
}

// resetLocked discards the recorded indexes and starts again from snap, which does not continue the
// previous snapshot.
func (x *indexes) resetLocked(snap *catalog.Snapshot) {
	x.snap, x.raised = snap, map[topic]int64{}
	x.offset = x.numbers.observe(snap.History(), snap.Rev())
	for kind := range x.last {
		x.last[kind] = max(1, snap.Rev()+x.offset)
	}
	x.last[linked] = max(x.last[linked], x.replicaIndexLocked())
	x.floor = 0
	if snap.Partial() {
		x.floor = x.last[oneService]
	}
	for v := range snap.Services("") {
		if len(v.Policy.Failover) > 0 {
			x.raised[topic{routed, catalog.ServiceName{NS: v.NS, Name: v.Name}}] = x.last[linked]
		}
	}
	x.numbers.reserve(x.last[linked])
	x.wakeAllLocked()
}

// replicaIndexLocked returns the highest index that any replica of another data centre has reached.
// The replicas have their own watch, so this index can differ from that of the local registry.
func (x *indexes) replicaIndexLocked() (index int64) {
	for _, l := range x.snap.Links() {
		if copied, err := x.snap.In(l.Name); err == nil {
			index = max(index, copied.Rev()+x.offset)
		}
	}
	return index
}

// subscribe returns a channel that is signalled when t changes. The caller must call the returned
// function, leave, to unsubscribe.
func (x *indexes) subscribe(t topic) (woken chan struct{}, leave func()) {
	woken = make(chan struct{}, 1)
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.waiting == nil {
		x.waiting = map[topic]map[chan struct{}]bool{}
	}
	if x.waiting[t] == nil {
		x.waiting[t] = map[chan struct{}]bool{}
	}
	x.waiting[t][woken] = true
	return woken, func() {
		x.mu.Lock()
		defer x.mu.Unlock()
		delete(x.waiting[t], woken)
		if len(x.waiting[t]) == 0 {
			delete(x.waiting, t)
		}
	}
}

func (x *indexes) advance(ch catalog.Change) {
	x.mu.Lock()
	defer x.mu.Unlock()
	defer x.wakeLocked(topic{kind: snapshots})
	if x.snap == nil && ch.Old != nil {
		x.resetLocked(ch.Old)
	}
	switch {
	case ch.Old == nil:
		x.resetLocked(ch.New)
	case ch.Old.History() != ch.New.History() && ch.Old.History() != "" && ch.New.History() != "":
		x.numbers.observe(ch.Old.History(), ch.Old.Rev())
		x.resetLocked(ch.New)
	case ch.New.Rev() < ch.Old.Rev():
		x.rewinds++
		x.resetLocked(ch.New)
	case ch.Old.Partial() || ch.New.Partial():
		x.stampLocked(ch)
	default:
		x.applyLocked(ch)
	}
}

// applyLocked raises the indexes of the topics that ch affects. ch must not change the history ID.
func (x *indexes) applyLocked(ch catalog.Change) {
	relinked := ch.Old.LinksKnown() != ch.New.LinksKnown()
	before := map[topic]int64{}
	wakes := map[topic]bool{}
	note := func(t topic) { before[t], wakes[t] = x.indexLocked(t), true }
	for _, n := range ch.Services {
		if ch.OutputOnly(n) { // new check output changes the results, but ends no blocking query
			for _, t := range [...]topic{{oneService, n}, {routed, n}, {kind: allHealth}} {
				before[t] = x.indexLocked(t)
			}
			continue
		}
		note(topic{oneService, n})
		note(topic{routed, n})
		note(topic{kind: allHealth})
		was, is := ch.Old.Service(n.NS, n.Name), ch.New.Service(n.NS, n.Name)
		if !slices.EqualFunc(consulview.Instances(was), consulview.Instances(is), sameRecord) {
			note(topic{kind: allRecords})
			note(topic{kind: allNodes})
		}
	}
	far, remoteHosts := slices.Clip(ch.Far), false
	readdressed := map[catalog.ServiceName]bool{}
	for _, host := range ch.Hosts {
		if host.DC != "" {
			far, remoteHosts = append(far, consulview.Readdressed(ch, host)...), true
			continue
		}
		for _, n := range consulview.Readdressed(ch, host) {
			readdressed[n] = true
			note(topic{oneService, n})
			note(topic{routed, n})
		}
		was, existed := ch.Old.Host(host.Node)
		is, exists := ch.New.Host(host.Node)
		// A retained address that is recorded again makes the result current.
		confirmed := !was.RetainedSince.Equal(is.RetainedSince)
		described := consulnode.Details(was) != consulnode.Details(is)
		if was.Addr != is.Addr || confirmed || described {
			note(topic{kind: allNodes})
		}
		if !maps.Equal(consulnode.Details(was).Meta, consulnode.Details(is).Meta) {
			note(topic{kind: allRecords}) // the parameter node-meta selects among the services
		}
		// A host with instances has the same checks whether or not its address is known.
		if existed != exists && !consulview.HasInstances(ch.New, host.Node) || was.Lost != is.Lost || confirmed || described {
			note(topic{kind: allHealth})
		}
	}
	for _, n := range far {
		if v := ch.New.Service(n.NS, n.Name); v != nil && len(v.Policy.Failover) > 0 {
			note(topic{routed, n})
		}
	}
	if len(far) > 0 || remoteHosts || relinked {
		note(topic{kind: linked})
	}
	x.snap = ch.New
	x.numbers.observe(ch.New.History(), ch.New.Rev())
	rev, replicas := ch.New.Rev()+x.offset, x.replicaIndexLocked()
	for t, old := range before {
		minIndex := old + 1
		if readdressed[t.service] {
			minIndex = max(minIndex, rev) // the service's own revision does not cover its hosts
		}
		x.raiseLocked(t, minIndex, rev, replicas)
		x.numbers.reserve(x.indexLocked(t))
		if wakes[t] {
			x.wakeLocked(t)
		}
	}
}

// raiseLocked raises the index of a changed topic to at least minIndex. The argument rev is the
// current index of the local registry. The argument named replicas is the current index of the
// replicas of other data centres.
func (x *indexes) raiseLocked(t topic, minIndex, rev, replicas int64) {
	delete(x.raised, t)
	switch {
	case t.kind == linked:
		x.last[linked] = max(minIndex, replicas)
	case t.kind == allRecords, t.kind == allNodes, t.kind == allHealth, x.snap.Service(t.service.NS, t.service.Name) == nil:
		kind := t.kind
		if kind == routed {
			kind = oneService
		}
		x.last[kind] = max(x.last[kind], minIndex, rev)
	case t.kind == routed && len(x.snap.Service(t.service.NS, t.service.Name).Policy.Failover) > 0:
		x.raised[t] = max(minIndex, replicas)
	case x.indexLocked(t) < minIndex:
		x.raised[t] = minIndex
	}
}

// sameRecord reports whether two instances look the same apart from their checks.
func sameRecord(a, b *catalog.InstanceView) bool {
	return a == b || overriddenWeight(a) == overriddenWeight(b) && reflect.DeepEqual(&a.Instance, &b.Instance)
}

func overriddenWeight(i *catalog.InstanceView) uint32 {
	if i.Override == nil {
		return 0
	}
	return i.Override.Weight
}

// wakeAll makes every blocked query check its result again.
func (x *indexes) wakeAll() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.wakeAllLocked()
}

func (x *indexes) wakeAllLocked() {
	for t := range x.waiting {
		x.wakeLocked(t)
	}
}

func (x *indexes) wakeLocked(t topic) {
	for woken := range x.waiting[t] {
		chanutil.Signal(woken)
	}
}
