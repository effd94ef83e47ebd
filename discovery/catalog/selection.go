package catalog

import (
	"math"
	"slices"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// This file decides which instances get traffic. It is pure: the results of the reader's probes are
// part of the instances. tier.go has the rule for suspects, and standbys.go that for priorities.

// contact holds what the selection needs to know about an instance beyond its status.
type contact struct {
	// registered is the revision that created the instance. suspected is the revision at which it
	// became suspect. Both are 0 if they are unknown.
	registered, suspected int64
	// early is set if the instance is suspect although its lease has not expired yet.
	early bool
	// kept is set if the instance is no longer registered; see package kept.
	kept, displaced bool
	reach           reach
	// replaced is the record of a kept instance, if it names replacements.
	replaced *kept.Record
}

// A reach is what a reader's probes say about an instance.
type reach uint8

const (
	notProbed reach = iota
	presumed        // the first probe is due, and the others of the service have succeeded
	accepted
	unreachable
)

func (r reach) isGood() bool { return r == presumed || r == accepted }

// overdue reports whether the instance's lease has expired.
func (v *InstanceView) overdue() bool { return v.Suspect && !v.contact.early }

// unconfirmed reports whether the instance is suspect, and no operator has decided its status.
func (v *InstanceView) unconfirmed() bool {
	return v.Status == registry.StatusSuspect || (v.Suspect && v.Status == registry.StatusCritical)
}

// mayBeRestarting reports whether the instance has crashed, and its checks have yet to confirm that.
func (v *InstanceView) mayBeRestarting() bool {
	return v.Status == registry.StatusCritical && !v.overdue() && v.Health.FailsProvisionally()
}

func (v *InstanceView) priority() uint32 { return v.Instance.PriorityOrDefault() }

// Select returns the service as it is for a client that uses only the instances for which match
// returns true. Whether a suspect or a standby gets traffic depends on the other instances, and
// therefore on that filter; see the package documentation. Select returns s itself, which may be nil,
// if the filter makes no difference.
//
// match must judge an instance by its fields. It also gets views that are not in s, which stand for
// the replacements of expired instances.
func (s *ServiceView) Select(match func(*InstanceView) bool) *ServiceView {
	if s == nil || !s.dependsOnFilter() {
		return s
	}

	chosen := s.choose(match)
	if s.probes != nil {
		s.probes.request(chosen.needsProbes())
	}
	return s.with(func(i *InstanceView) bool {
		if !match(i) {
			return i.Serving
		}
		return chosen.serves(i)
	})
}

func (s *ServiceView) dependsOnFilter() bool {
	undecided := func(i *InstanceView) bool { return i.unconfirmed() || i.mayBeRestarting() }
	return s.probes != nil || s.HasStandbys() ||
		slices.ContainsFunc(s.Instances, undecided) || slices.ContainsFunc(s.Workers, undecided)
}

// candidates returns the instances together with the kept ones that are not listed, sorted by ID.
func (s *ServiceView) candidates() []*InstanceView {
	all := s.Instances
	if s.probes != nil {
		for _, i := range s.probes.kept {
			if k, listed := findID(all, i.Instance.ID); !listed {
				all = slices.Insert(slices.Clip(all), k, i)
			}
		}
	}
	return all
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

// selectAll selects among the instances of an unpublished service, without a filter. It calls
// replaced with each instance view that it has replaced.
func (s *ServiceView) selectAll(replaced func(*InstanceView)) {
	s.Protected = false
	chosen := s.choose(everyInstance)
	if chosen.needsProtection() || chosen.needsMistyped() {
		s.Protected = true
		chosen = s.choose(everyInstance)
	}
	s.assign(chosen.serves, replaced)
}

func everyInstance(*InstanceView) bool { return true }

// assign sets the fields Serving of an unpublished service. A kept instance is listed only while it
// gets traffic.
func (s *ServiceView) assign(serves func(*InstanceView) bool, replaced func(*InstanceView)) {
	s.Instances, s.Serving = s.candidates(), 0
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

	if s.probes != nil {
		s.Instances = slices.DeleteFunc(s.Instances, func(i *InstanceView) bool { return i.contact.kept && !i.Serving })
	}
}

// A selection decides about the instances of a service that match a filter.
type selection struct {
	service    *ServiceView
	candidates []*InstanceView
	match      func(*InstanceView) bool
	// The tiers of the healthy instances, of the healthy workers, and of the healthy and critical
	// instances of a protected service.
	healthy, workers, tolerated tiers
	// firstUsable is the best priority that has a usable healthy instance, or noPriority. best is the
	// priority that gets the traffic, or noPriority if there is no choice.
	firstUsable, best uint32
}

const noPriority = math.MaxUint32

func (s *ServiceView) choose(match func(*InstanceView) bool) selection {
	c := selection{service: s, candidates: s.candidates(), match: match, firstUsable: noPriority, best: noPriority}
	if !s.dependsOnFilter() {
		return c
	}

	isHealthy := func(i *InstanceView) bool { return i.Status.Serving() && c.matches(i) }
	c.healthy = newTiers(c.candidates, isHealthy, &s.Policy)
	c.workers = newTiers(s.Workers, isHealthy, &s.Policy)
	if s.Protected {
		c.tolerated = newTiers(c.candidates, c.isEligible, &s.Policy)
		for priority, t := range c.healthy {
			t.probesWork = c.tolerated[priority].probesWork
		}
	}

	c.firstUsable = c.bestOf(func(i *InstanceView) bool { return i.Status.Serving() && c.isUsable(i) })
	if c.firstUsable == noPriority {
		c.best = c.bestOf(c.isUsable) // the protect threshold must not hide a healthy standby
	} else {
		c.best = min(c.firstUsable, c.bestOf((*InstanceView).mayBeRestarting))
	}
	return c
}

// bestOf returns the best priority of the matching instances that meet a condition, or noPriority.
func (c *selection) bestOf(condition func(*InstanceView) bool) uint32 {
	best := uint32(noPriority)
	for _, i := range c.candidates {
		if i.priority() < best && c.matches(i) && condition(i) {
			best = i.priority()
		}
	}
	return best
}

// hasUsableStatus reports whether the instance is healthy, or tolerated by a protected service.
func (c *selection) hasUsableStatus(i *InstanceView) bool {
	return i.Status.Serving() || c.service.isTolerated(i)
}

func (c *selection) isEligible(i *InstanceView) bool { return c.hasUsableStatus(i) && c.matches(i) }

// tierOf returns the tier that decides about an eligible suspect.
func (c *selection) tierOf(i *InstanceView) *tier {
	switch {
	case i.Instance.Worker:
		return c.workers[i.priority()]
	case i.Status == registry.StatusCritical:
		return c.tolerated[i.priority()]
	}
	return c.healthy[i.priority()]
}

// isUsable reports whether a matching instance gets traffic if its priority does.
func (c *selection) isUsable(i *InstanceView) bool {
	if c.hasLeft(i) {
		return false
	}
	return c.hasUsableStatus(i) && (!i.unconfirmed() || c.tierOf(i).judge(i).serves)
}

// serves reports whether a matching instance gets traffic.
func (c *selection) serves(i *InstanceView) bool {
	switch {
	case i.Instance.Worker:
	case c.isHeldBack(i):
		return false
	case i.mayBeRestarting() && c.firstUsable != noPriority && i.priority() < c.firstUsable:
		return true // a short restart must not send the clients to a standby and back
	}
	return c.isUsable(i)
}

// needsProtection reports whether so few instances are healthy that the protect threshold applies.
// Silence is no failure, so a suspect counts as healthy until its lease has expired.
func (c *selection) needsProtection() bool {
	threshold := c.service.Policy.ProtectThreshold
	if threshold == 0 {
		return false
	}

	good, critical := 0, 0
	for _, i := range c.candidates {
		switch {
		case i.Status == registry.StatusCritical:
			critical++
		case i.Status.Serving() && !i.overdue(), c.isUsable(i) && i.contact.reach != unreachable:
			good++
		}
	}
	return critical > 0 && float64(good) <= threshold*float64(good+critical)
}

// needsProbes returns the instances whose probes could change the selection.
func (c *selection) needsProbes() (instances []*InstanceView) {
	needsWitness := map[uint32]bool{}
	for _, i := range c.candidates {
		if i.unconfirmed() && c.isEligible(i) && c.tierOf(i).needsProbes() {
			instances = append(instances, i)
			needsWitness[i.priority()] = c.tierOf(i).belowThreshold
		}
	}

	// One confirmed instance shows whether the reader's probes get through at all.
	for _, i := range c.candidates {
		if needsWitness[i.priority()] && !i.unconfirmed() && c.isEligible(i) {
			instances = append(instances, i)
			needsWitness[i.priority()] = false
		}
	}
	return instances
}
