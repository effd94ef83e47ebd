package catalog

import (
	"maps"
	"slices"

	"github.com/musterhq/muster/discovery"
)

// This file holds the rule that decides which instances get traffic. The rule depends only on
// stored keys, so all readers of one revision agree, whenever they started.

// contact holds what the rule needs to know about an instance beyond its status.
type contact struct {
	// registered is the revision that created the instance. suspected is the revision at which it
	// became suspect. Both are 0 if they are unknown.
	registered, suspected int64
	// early is set if the instance is suspect although its lease has not expired yet.
	early bool
}

// overdue reports whether the instance's lease has expired.
func (v *InstanceView) overdue() bool { return v.Suspect && !v.contact.early }

// unconfirmed reports whether the instance is suspect, and no operator has decided its status.
func (v *InstanceView) unconfirmed() bool {
	return v.Status == discovery.StatusSuspect || v.Suspect && v.Status == discovery.StatusCritical
}

// Select returns the service as it is for a client that uses only the instances for which match
// returns true. A suspect instance gets traffic only while too few others remain, so its field
// Serving depends on that filter; see the package documentation. Select returns s itself, which may
// be nil, if the filter makes no difference.
func (s *ServiceView) Select(match func(*InstanceView) bool) *ServiceView {
	if s == nil || !slices.ContainsFunc(s.Instances, (*InstanceView).unconfirmed) && !slices.ContainsFunc(s.Workers, (*InstanceView).unconfirmed) {
		return s
	}
	serves, _ := s.rule(match, s.Protected)
	return s.with(func(i *InstanceView) bool { return match(i) && serves(i) || !match(i) && i.Serving })
}

// with returns the service with the field Serving of each instance set by serves.
func (s *ServiceView) with(serves func(*InstanceView) bool) *ServiceView {
	n := *s
	n.Instances, n.Workers = slices.Clone(s.Instances), slices.Clone(s.Workers)
	changed := false
	n.assign(serves, func(*InstanceView) { changed = true })
	if !changed {
		return s
	}
	return &n
}

// selectAll applies the rule to an unpublished service without a filter. It calls replaced with each
// instance view that it has replaced.
func (s *ServiceView) selectAll(replaced func(*InstanceView)) {
	serves, protect := s.rule(everyInstance, false)
	s.Protected = protect
	if protect {
		serves, _ = s.rule(everyInstance, true)
	}
	s.assign(serves, replaced)
}

func everyInstance(*InstanceView) bool { return true }

func (s *ServiceView) assign(serves func(*InstanceView) bool, replaced func(*InstanceView)) {
	s.Serving = 0
	for _, list := range [][]*InstanceView{s.Instances, s.Workers} {
		for k, i := range list {
			if serves(i) != i.Serving {
				n := *i
				n.Serving = !i.Serving
				list[k] = &n
				replaced(&n)
			}
			if list[k].Serving && !i.Instance.Worker {
				s.Serving++
			}
		}
	}
}

// rule returns a function that reports whether a matching instance gets traffic. It also reports
// whether so few of the matching instances are healthy that the protect threshold applies.
func (s *ServiceView) rule(match func(*InstanceView) bool, protected bool) (serves func(*InstanceView) bool, protect bool) {
	retired := s.retired(match)
	healthy := func(i *InstanceView) bool { return i.Status.Serving() && match(i) && !retired[i] }
	tolerated := func(i *InstanceView) bool {
		return protected && (i.Status.Serving() || i.Status == discovery.StatusCritical) && match(i) && !retired[i]
	}
	instances, workers, failing := shortTiers(s.Instances, healthy), shortTiers(s.Workers, healthy), shortTiers(s.Instances, tolerated)
	serves = func(i *InstanceView) bool {
		switch {
		case retired[i]:
			return false
		case i.Instance.Worker:
			return i.Status.Serving() && workers.admit(i)
		case i.Status == discovery.StatusCritical:
			return protected && failing.admit(i)
		}
		return i.Status.Serving() && instances.admit(i)
	}
	if s.Policy.ProtectThreshold == 0 {
		return serves, false
	}
	good, critical := 0, 0
	for _, i := range s.Instances {
		if i.Status == discovery.StatusCritical && !retired[i] {
			critical++
		} else if serves(i) || i.Status.Serving() && !i.overdue() {
			good++
		}
	}
	return serves, critical > 0 && float64(good) <= s.Policy.ProtectThreshold*float64(good+critical)
}

// tiers is a set of priorities.
type tiers map[uint32]bool

// admit reports whether i is confirmed, or has one of the priorities.
func (t tiers) admit(i *InstanceView) bool {
	return !i.unconfirmed() || t[i.Instance.PriorityOrDefault()]
}

// shortTiers returns the priorities at which the unconfirmed candidates get traffic.
func shortTiers(all []*InstanceView, candidate func(*InstanceView) bool) tiers {
	if !slices.ContainsFunc(all, (*InstanceView).unconfirmed) {
		return nil
	}
	byPriority, anyOnTime := map[uint32][]*InstanceView{}, false
	for _, i := range all {
		p := i.Instance.PriorityOrDefault()
		if candidate(i) {
			byPriority[p], anyOnTime = append(byPriority[p], i), anyOnTime || !i.overdue()
		}
	}
	short := tiers{}
	for _, p := range slices.Sorted(maps.Keys(byPriority)) {
		confirmed, onTime := 0, false
		for _, i := range byPriority[p] {
			onTime = onTime || !i.overdue()
			if !i.unconfirmed() {
				confirmed++
			}
		}
		// Traffic moves to another priority only when all leases of this one have expired.
		short[p] = 2*confirmed < recentSize(byPriority[p]) && (onTime || !anyOnTime)
		if confirmed > 0 {
			break // the remaining priorities are standbys, which need no stand-ins
		}
	}
	return short
}
