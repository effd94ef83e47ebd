package catalog

import (
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// A tier holds the instances of one priority, and applies the rule for suspects:
//
//  1. Confirmed instances get traffic.
//  2. If suspects outnumber them, so do the suspects whose hosts are in contact, and those to which
//     the reader can connect.
//  3. If that leaves nobody, all suspects do, until another priority takes over.
//
// For example, a service has the instances a to e:
//
//	event                            confirmed  suspects that accept  traffic    rule
//	the agents of d and e crash      a b c      (not probed)          a b c      1
//	c loses power                    a b        d e                   a b d e    2
//	the other agents crash too       none       a b d e               a b d e    2
//	a firewall drops the probes      none       none                  a b c d e  3
//
// A kept instance counts only while it accepts connections, so rule 3 does not cover it. Rule 2 also
// applies if the silent suspects outweigh the confirmed instances, or a canary could get all the traffic.
//
// A suspect whose host is in contact has a slow check and may hang, so it does not prevent rule 3.
// It is still probed, because a success shows that the other probes do not fail at a firewall.
type tier struct {
	// possible also counts the kept instances that would be suspects if they accepted connections.
	confirmed, suspects, possible tally

	onTime         bool // some instance's lease has not expired
	inContact      bool // some instance's host is not silent
	anyAccepts     bool // some silent suspect accepts connections
	probesWork     bool // some probe has succeeded
	belowThreshold bool // the confirmed fraction is at or below the protect threshold
	standby        bool // a better priority has a confirmed instance
	takenOver      bool // all leases have expired, and another priority has the traffic
	outranked      bool // all leases have expired, and some suspect is on time or accepts connections
}

// A tally counts instances and their weights.
type tally struct{ count, weight uint64 }

func (t *tally) add(i *InstanceView) {
	t.count++
	if timedOut := i.unconfirmed() && !i.Suspect; !timedOut {
		t.weight += uint64(i.Weight(probedEndpoint(i)))
	}
}

func (t tally) exceeds(other tally) bool { return t.count > other.count || t.weight > other.weight }

// tiers maps priorities to their tiers.
type tiers map[uint32]*tier

// newTiers returns the tiers of the instances for which include returns true. It returns nil if no
// instance is suspect.
func newTiers(instances []*InstanceView, include func(*InstanceView) bool, policy *registry.Service) tiers {
	if !slices.ContainsFunc(instances, (*InstanceView).unconfirmed) {
		return nil
	}

	all := tiers{}
	var whole tier
	for _, i := range instances {
		if !include(i) {
			continue
		}
		if all[i.priority()] == nil {
			all[i.priority()] = new(tier)
		}
		all[i.priority()].add(i)
		whole.add(i)
	}

	threshold, anyConfirmed := policy.ProtectThreshold, false
	for _, priority := range slices.Sorted(maps.Keys(all)) {
		t := all[priority]
		size := float64(t.confirmed.count + t.suspects.count)
		t.belowThreshold = threshold > 0 && float64(t.confirmed.count) <= threshold*size
		t.standby = anyConfirmed
		// If all agents crash, a standby must not get the traffic just because its lease expires a little
		// later. Waiting is safe, because the leader removes a primary whose standby has taken over.
		t.takenOver = !t.onTime && whole.inContact
		t.outranked = !t.onTime && (whole.onTime || whole.anyAccepts)
		anyConfirmed = anyConfirmed || t.confirmed.count > 0
	}
	return all
}

func (t *tier) add(i *InstanceView) {
	t.onTime = t.onTime || !i.overdue()
	t.inContact = t.inContact || !i.Suspect
	t.probesWork = t.probesWork || i.contact.reach == accepted
	if !i.unconfirmed() {
		t.confirmed.add(i)
		return
	}

	t.anyAccepts = t.anyAccepts || (i.Suspect && i.contact.reach.isGood())
	t.possible.add(i)
	if !i.contact.kept || i.contact.reach.isGood() {
		t.suspects.add(i)
	}
}

// needsProbes reports whether probes could change which of the tier's suspects get traffic.
func (t *tier) needsProbes() bool {
	return !t.standby && !t.takenOver && t.possible.exceeds(t.confirmed)
}

// A verdict says whether a suspect gets traffic. Its reason is one of those of [Suspect].
type verdict struct {
	serves bool
	reason string
}

// judge decides about one of the tier's suspects.
func (t *tier) judge(i *InstanceView) verdict {
	reach := i.contact.reach
	switch {
	case t.standby, t.takenOver:
		return verdict{false, "other_priority"}
	case i.contact.kept && !reach.isGood() && t.needsProbes():
		// Only a connection gives it traffic.
	case !t.suspects.exceeds(t.confirmed):
		return verdict{false, "not_needed"}
	case reach == accepted:
		return verdict{true, "accepts"}
	case !i.Suspect:
		return verdict{true, "in_contact"}
	case reach == presumed:
		return verdict{true, "probing"}
	case reach == unreachable && t.probesWork:
		// No firewall explains the failure.
	case t.belowThreshold:
		return verdict{true, "protected"}
	case t.confirmed.count == 0 && !t.anyAccepts && !t.outranked:
		return verdict{true, "last_resort"}
	}

	if reach == unreachable {
		return verdict{false, "unreachable"}
	}
	return verdict{false, "not_probed"}
}
