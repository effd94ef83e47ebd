package catalog

import "slices"

// WithStandbys returns the service for a client that orders instances by priority itself, and tries
// a standby when a connection fails. [ServiceView.Select] on the result also lets the standbys
// serve, unless the policy BestPriorityOnly forbids it. s may be nil.
func (s *ServiceView) WithStandbys() *ServiceView {
	if s == nil || s.Policy.BestPriorityOnly || !s.HasStandbys() {
		return s
	}

	n := *s
	n.withStandbys = true
	return &n
}

// RouteWithStandbys is like [Snapshot.Route], with [ServiceView.WithStandbys] applied to each site.
// If the local policy forbids standbys, it does so for all sites.
func (s *Snapshot) RouteWithStandbys(ns, name string, match func(*InstanceView) bool) Route {
	local := s.Service(ns, name)
	return s.route(ns, name, match, local == nil || !local.Policy.BestPriorityOnly)
}

// HasStandbys reports whether the instances differ in priority. s may be nil.
func (s *ServiceView) HasStandbys() bool {
	if s == nil {
		return false
	}
	all := s.candidates()
	return slices.ContainsFunc(all, func(i *InstanceView) bool { return i.priority() != all[0].priority() })
}

// isHeldBack reports whether another priority has the traffic of a matching instance.
func (c *selection) isHeldBack(i *InstanceView) bool {
	if c.best == noPriority {
		return false
	}
	return i.priority() < c.best || (i.priority() > c.best && !c.service.withStandbys)
}

// includingStandbys returns the service with the field Serving also set for the usable standbys.
func (s *ServiceView) includingStandbys() *ServiceView {
	n := s.WithStandbys()
	if n == s {
		return s
	}
	chosen := n.choose(everyInstance)
	return n.with(chosen.serves)
}
