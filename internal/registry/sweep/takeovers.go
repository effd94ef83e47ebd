package sweep

import (
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// A replaced database accepts connections too, and would get writes again whenever its successor
// restarted. A silent instance therefore ends once its peers have made it unnecessary for
// takeoverTime. Its peers are the instances that have its zone and all of its tags and port names.
//
//	silent      confirmed                  the silent ones
//	a           b                          end
//	a b         c                          stay, because they outnumber c
//	a b         c, of another priority     end
//	a (leader)  b (replica) c (replica)    stay, but only for some lookups (displace.go)

// takeoverTime is also how long after one host others may still be returning from the same outage.
const takeoverTime = 25 * time.Second

// spareTimes holds since when each silent instance has been unnecessary for a lookup.
type spareTimes map[spare]time.Time

type spare struct {
	ref    registry.Ref
	labels string
}

// takeovers finds the silent instances whose traffic others have taken, during one round.
type takeovers struct {
	*evidence
	hosts         *hostRecords
	before, after spareTimes // the results of the previous search and of this one
	known         map[peerQuery]*peers
	shared        map[peerQuery][][]label // the results of sharedLabels
}

func newTakeovers(e *evidence, hosts *hostRecords, before spareTimes) *takeovers {
	return &takeovers{e, hosts, before, spareTimes{}, map[peerQuery]*peers{}, map[peerQuery][][]label{}}
}

// isReplaced reports whether in has been unnecessary for takeoverTime in the lookup of some of its
// labels. It cannot have lost its traffic before the time suspected.
func (t *takeovers) isReplaced(in *registry.Instance, labels []label, suspected time.Time, scope peerScope) bool {
	service := t.registry.Service(in.NS, in.Svc)
	if service == nil {
		return false
	}
	p := t.successorsOf(service, in, labels, scope)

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
	key := spare{in.Ref(), keyOf(labels)}
	if earlier, ok := t.before[key]; ok {
		since = earlier
	}
	t.after[key] = since
	return t.now.Sub(since) >= takeoverTime
}

// successorsOf sums up the instances that can replace in, in the lookup of the labels. A standby that
// has taken over that lookup counts whatever the scope, because it was registered for this purpose.
func (t *takeovers) successorsOf(
	service *catalog.ServiceView, in *registry.Instance, labels []label, scope peerScope,
) *peers {
	if all := t.peersOf(service, in.PriorityOrDefault(), labels, allPeers); all.standbyServes() {
		return all
	}
	return t.peersOf(service, in.PriorityOrDefault(), labels, scope)
}

func latest(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// byDataCentre reports whether the service of in has failed over.
func (t *takeovers) byDataCentre(in *registry.Instance) bool {
	unprobed := t.registry.WithProbesOf(&catalog.Snapshot{}) // this is no lookup, and must cause no probes
	return unprobed.Route(in.NS, in.Svc, func(*catalog.InstanceView) bool { return true }).Whole.DC != ""
}

// A replacement is the reason for which an expired instance is removed.
type replacement struct {
	ref    registry.Ref
	reason string
	keep   *kept.Record // takes the place of the instance, if set
}

// findReplaced returns the instances whose suspect time must end.
func (s *state) findReplaced(e *evidence, owners *addressOwners) (found []replacement) {
	t := newTakeovers(e, &s.hosts, s.spareExpired)
	room := maxKept - countKept(e.view)
	for id := range expiredLeases(e.view) {
		l, _ := e.view.Leases.Lookup(id)
		heard := lastHeard(e.view, id, t.expiryOf(l))
		for _, key := range e.view.Leases.Keys(id) {
			kind, ref, _ := registry.ParseKey(string(key))
			i := e.registry.Instance(ref.NS, ref.Svc, ref.ID)
			if kind != registry.KindInstance || i == nil || !i.Suspect {
				continue
			}
			h, scope := s.hosts.records[i.Instance.Node], newPeers
			hasAgent := h != nil && h.Lease == id
			if hasAgent && !h.Stopped.IsZero() {
				scope = steadyPeers
			}

			const takenOver = "other instances have taken over"
			switch {
			case owners.isTaken(&i.Instance, heard):
				found = append(found, replacement{ref, "its address has a new owner", nil})
			case i.Instance.Worker:
			case t.isReplaced(&i.Instance, labelsOf(&i.Instance), heard, scope):
				found = append(found, replacement{ref, takenOver, nil})
			case hasAgent && room > 0 && i.Status.Serving():
				if r := s.newKept(e.view, h, i, t.expiryOf(l)); t.displace(r, heard, scope) {
					found, room = append(found, replacement{ref, takenOver, r}), room-1
				}
			}
		}
	}
	s.spareExpired = t.after
	return found
}
