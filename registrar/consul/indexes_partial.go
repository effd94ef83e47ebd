package consul

import (
	"maps"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/registrar/internal/consulview"
)

// stampLocked is like applyLocked for a change from or to a partial snapshot.
//
// The revisions of a partial snapshot's services cannot serve as indexes. They differ between
// members, and a service that was dropped and fetched again may come back with a lower one. Every
// topic that changes or is fetched therefore gets the snapshot's own index, which is at least as high
// as every earlier one.
func (x *indexes) stampLocked(ch catalog.Change) {
	var changed map[topic]bool
	var fetched []topic
	switched := ch.Old.Partial() != ch.New.Partial()
	if !switched {
		changed, fetched = affectedTopics(ch)
	}
	now := x.numbers.latest()
	// Fetching at an unchanged revision needs no new index. Otherwise a stream of queries for new
	// names would push the indexes ever further ahead of the cluster's revision.
	if len(changed) > 0 || switched || ch.New.Rev() != x.snap.Rev() {
		now = max(now+1, ch.New.Rev()+x.offset)
	}
	x.snap = ch.New
	x.numbers.observe(ch.New.History(), ch.New.Rev())
	x.numbers.reserve(now)
	if switched {
		x.floor = now
		for kind := range x.last {
			x.last[kind] = now
		}
		clear(x.raised)
	}
	for _, t := range fetched {
		x.setLocked(t, now)
	}
	for t, wakes := range changed {
		x.setLocked(t, now)
		if wakes {
			x.wakeLocked(t)
		}
	}
	if switched || len(ch.Refused) > 0 {
		x.wakeAllLocked()
	}
	// The catalog does not report the services that it drops.
	if services, _ := x.snap.Len(); len(x.raised) > 4*services+64 {
		maps.DeleteFunc(x.raised, func(t topic, _ int64) bool { return x.snap.Service(t.service.NS, t.service.Name) == nil })
	}
}

func (x *indexes) setLocked(t topic, index int64) {
	switch {
	case t.kind != oneService && t.kind != routed:
		x.last[t.kind] = index
	case x.snap.Service(t.service.NS, t.service.Name) == nil:
		x.last[oneService] = index
	default:
		x.raised[t] = index
	}
}

// affectedTopics returns the topics that have changed, each with whether the change ends a blocking
// query, and the topics that are affected only because the catalog has fetched something new.
func affectedTopics(ch catalog.Change) (changed map[topic]bool, fetched []topic) {
	changed = map[topic]bool{}
	learned := map[catalog.Topic]bool{}
	for _, t := range ch.Learned {
		learned[t] = true
	}
	note := func(cause catalog.Topic, wakes bool, topics ...topic) {
		if learned[cause] {
			fetched = append(fetched, topics...)
			return
		}
		for _, t := range topics {
			changed[t] = changed[t] || wakes
		}
	}
	noteService := func(n catalog.ServiceName, wakes bool) {
		note(catalog.ServiceTopic(n.NS, n.Name), wakes, topic{oneService, n}, topic{routed, n})
	}
	noteFar := func(n catalog.ServiceName) {
		cause := catalog.ServiceTopic(n.NS, n.Name)
		note(cause, true, topic{kind: linked})
		if v := ch.New.Service(n.NS, n.Name); v != nil && len(v.Policy.Failover) > 0 {
			note(cause, true, topic{routed, n})
		}
	}
	for _, n := range ch.Services {
		noteService(n, !ch.OutputOnly(n))
	}
	local, far := consulview.AllReaddressed(ch)
	for _, n := range local {
		noteService(n, true)
	}
	for _, n := range slices.Concat(ch.Far, far) {
		noteFar(n)
	}
	for _, host := range ch.Hosts {
		// Most hosts are listed only because a followed service runs there. Knows comes last, because
		// it counts as a use of the node.
		switch cause := catalog.NodeTopic(host.DC, host.Node); {
		case host.DC == "" && (consulview.HasInstances(ch.New, host.Node) || ch.New.Knows(cause)):
			note(cause, true, topic{kind: allNodes}, topic{kind: allHealth})
		case host.DC != "" && ch.New.Knows(cause):
			note(cause, true, topic{kind: linked})
		}
	}
	for _, dc := range ch.Names {
		if dc == "" {
			note(catalog.NamesTopic(dc), true, topic{kind: allRecords})
		} else {
			note(catalog.NamesTopic(dc), true, topic{kind: linked})
		}
	}
	if ch.Old.LinksKnown() != ch.New.LinksKnown() {
		changed[topic{kind: linked}] = true
	}
	// A fetched service may have left another data centre while it was not followed.
	if len(learned) > 0 {
		fetched = append(fetched, topic{kind: linked})
	}
	return changed, fetched
}
