package sweep

import (
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// A replaced database accepts connections too, and would get writes again whenever its successor
// restarted. A silent instance therefore ends once its peers have made it unnecessary for
// takeoverTime. Its peers are the instances that have its zone and all of its tags and port names.
//
//	silent      confirmed                  the silent ones
//	a           b                          end
//	a b         c                          stay, because they outnumber c
//	a b         c, of another priority     end
//	a (leader)  b (replica) c (replica)    stay, but only for lookups of the tag

// takeoverTime is also how long after one host others may still be returning from the same outage.
const takeoverTime = 25 * time.Second

// spareTimes holds since when each silent instance has been unnecessary.
type spareTimes map[discovery.Ref]time.Time

// takeovers finds the silent instances whose traffic others have taken, during one round.
type takeovers struct {
	*evidence
	suspectTime   time.Duration
	before, after spareTimes // the results of the previous search and of this one
	known         map[peerQuery]*peers
}

func newTakeovers(e *evidence, suspectTime time.Duration, before spareTimes) *takeovers {
	return &takeovers{e, suspectTime, before, spareTimes{}, map[peerQuery]*peers{}}
}

// isReplaced reports whether in has been unnecessary for takeoverTime. It cannot have lost its
// traffic before the time suspected.
//
// If inMassExpiry is set, the network is probably at fault, and the survivors have replaced nobody.
// Only peers that were registered after the silence began count then.
func (t *takeovers) isReplaced(in *discovery.Instance, suspected time.Time, inMassExpiry bool) bool {
	service := t.registry.Service(in.NS, in.Svc)
	if service == nil {
		return false
	}
	p := t.peersOf(service, in.PriorityOrDefault(), labelsOf(in), inMassExpiry)
	if service.Policy.BestPriorityOnly { // the policy declares any standby a replacement
		if all := t.peersOf(service, in.PriorityOrDefault(), nil, false); all.standbyServes() {
			p = all
		}
	}

	// The time starts at the last change, so that it does not start again with each leader.
	var since time.Time
	switch {
	case p.standbyServes():
		since = t.timeOf(p.changed)
	case p.hasPrimary, !p.suspects.exceeds(p.confirmed):
		since = latest(t.timeOf(p.changed), suspected)
	default:
		return false
	}
	if earlier, ok := t.before[in.Ref()]; ok {
		since = earlier
	}
	t.after[in.Ref()] = since
	return t.now.Sub(since) >= takeoverTime
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// byDataCentre reports whether the service of in has failed over.
func (t *takeovers) byDataCentre(in *discovery.Instance) bool {
	unprobed := t.registry.WithProbesOf(&catalog.Snapshot{}) // this is no lookup, and must cause no probes
	return unprobed.Route(in.NS, in.Svc, func(*catalog.InstanceView) bool { return true }).Whole.DC != ""
}

// A replacement is the reason for which an expired instance is removed.
type replacement struct {
	ref    discovery.Ref
	reason string
}

// findReplaced returns the instances whose suspect time must end.
func (s *state) findReplaced(e *evidence, owners *addressOwners) (found []replacement) {
	t := newTakeovers(e, s.hosts.suspectTime, s.spareExpired)
	for id := range expiredLeases(e.view) {
		l, _ := e.view.Leases.Lookup(id)
		heard := lastHeard(e.view, id, t.expiryOf(l))
		for _, key := range e.view.Leases.Keys(id) {
			kind, ref, _ := discovery.ParseKey(string(key))
			switch i := e.registry.Instance(ref.NS, ref.Svc, ref.ID); {
			case kind != discovery.KindInstance, i == nil, !i.Suspect:
			case owners.isTaken(&i.Instance, heard):
				found = append(found, replacement{ref, "its address has a new owner"})
			case !i.Instance.Worker && t.isReplaced(&i.Instance, heard, !s.hosts.hasStopped(i)):
				found = append(found, replacement{ref, "other instances have taken over"})
			}
		}
	}
	s.spareExpired = t.after
	return found
}

// hasStopped reports whether the agent of an instance shut down, which no network fault explains.
func (s *hostRecords) hasStopped(i *catalog.InstanceView) bool {
	h := s.records[i.Instance.Node]
	return h != nil && h.Lease == i.Lease && !h.Stopped.IsZero()
}
