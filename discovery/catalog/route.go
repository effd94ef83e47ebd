package catalog

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// Site is a service in one data centre, as a destination for traffic.
type Site struct {
	// DC is the linked data centre, or empty for the local one.
	DC string
	// Service is the service in that data centre, or nil. Traffic goes to its instances that have
	// Serving set.
	Service *ServiceView
	// Share is the site's fraction of the traffic, for clients that can split it. A site with share
	// 0 is a fallback for failed connections.
	Share float64

	capacity float64 // the largest fraction of the traffic that the site may take
}

// A Route describes where a service's traffic goes.
type Route struct {
	// Whole is the site that gets all of the traffic when a response can name only one data centre,
	// as in DNS and HTTP.
	Whole Site
	// Split lists the sites in order of preference. It is nil unless the service is failing over.
	// The shares add up to 1.
	Split []Site
	// Err matches [ErrNoCopy] if no instance can take traffic while a failover data centre's
	// replica is not loaded yet. Callers must report the error instead of an empty result.
	Err error
	// StaleSince is the time at which the site in the field Whole was last known to be current. It
	// is zero unless that site comes from a stale replica or has instances retained after a
	// restore.
	StaleSince time.Time
	// UnheardSince is set if no instance can take traffic and the replica of a data centre in the
	// failover list is stale or expired. That data centre may have healthy instances by now, so
	// callers must mark the empty result as stale. The value is the time at which the oldest such
	// replica was last current.
	UnheardSince time.Time
}

// Route applies a service's failover policy (see registry.Service.Failover). It considers only the
// instances for which match returns true, and obtains each site's service from
// [Snapshot.Lookup] and [ServiceView.Select]. Its result depends only on the snapshot.
//
// If the healthy fraction h of a data centre is below the policy's threshold t, the data centre
// takes h/t of the traffic and passes the rest down the failover list. Whole is the first data
// centre that reaches the threshold or, if none does, the first with a healthy instance. For
// example, let t be 0.5, with 1 of 4 local instances healthy and all instances in eu healthy. Split
// then gives half of the traffic to each data centre, and Whole is eu.
//
// Stale data centres get traffic only if no current one has a healthy instance. A protect threshold
// applies only if no data centre in the list can take traffic. A suspect instance counts as healthy
// until its lease has expired.
func (s *Snapshot) Route(ns, name string, match func(*InstanceView) bool) Route {
	return s.route(ns, name, match, false)
}

func (s *Snapshot) route(ns, name string, match func(*InstanceView) bool, withStandbys bool) Route {
	r := s.chooseSites(ns, name, match, withStandbys)
	v := r.Whole.Service
	if v == nil {
		return r
	}
	r.StaleSince = v.RetainedSince
	if link, _ := s.Link(r.Whole.DC); link.Stale {
		r.StaleSince = link.Heard
	}
	if r.Whole.DC != "" || len(v.Policy.Failover) == 0 || serves(v, match) {
		return r
	}
	for _, dc := range v.Policy.Failover {
		switch link, linked := s.Link(dc); {
		case dc == s.dc:
		case !s.LinksKnown(), linked && link.Heard.IsZero():
			_, r.Err = s.In(dc)
		case link.Stale && (r.UnheardSince.IsZero() || link.Heard.Before(r.UnheardSince)):
			r.UnheardSince = link.Heard
		}
	}
	return r
}

// WithLinksOf returns a copy of s that has the data centre name dc and the links of another
// snapshot. It allows [Snapshot.Route] to be used on a snapshot made by [FromRecords]. If the other
// snapshot is nil, the links count as not loaded yet.
func (s *Snapshot) WithLinksOf(dc string, other *Snapshot) *Snapshot {
	n := *s
	n.dc, n.links = dc, nil
	if other != nil {
		n.links = other.links
	}
	return &n
}

// chooseSites returns a Route with only the fields Whole and Split set.
func (s *Snapshot) chooseSites(ns, name string, match func(*InstanceView) bool, withStandbys bool) Route {
	selectIn := func(dc *Snapshot) *ServiceView {
		if withStandbys {
			return dc.Lookup(ns, name).WithStandbys().Select(match)
		}
		return dc.Lookup(ns, name).Select(match)
	}

	local := Site{Service: selectIn(s), Share: 1}
	if local.Service == nil || len(local.Service.Policy.Failover) == 0 {
		return Route{Whole: local}
	}
	policy := &local.Service.Policy
	local.capacity = capacity(local.Service, policy.FailoverBelow, match)
	if local.capacity == 1 && !local.Service.Protected {
		return Route{Whole: local}
	}
	var current, stale, protected []Site
	for _, dc := range policy.Failover {
		remote, err := s.In(dc)
		if err != nil || remote == s || remote.Service(ns, name) == nil {
			continue
		}
		site := Site{DC: dc, Service: selectIn(remote)}
		site.capacity = capacity(site.Service, policy.FailoverBelow, match)
		switch link, _ := s.Link(dc); {
		case site.capacity > 0 && link.Stale:
			stale = append(stale, site)
		case site.capacity > 0:
			current = append(current, site)
		case !link.Stale && serves(site.Service, match):
			site.Share = 1
			protected = append(protected, site)
		}
	}
	switch {
	case len(current) > 0 && local.capacity == 1:
		local.Service = unprotected(local.Service, match)
	case len(current) > 0 && local.capacity > 0:
		return split(append([]Site{local}, current...), stale, match)
	case len(current) > 0:
		return split(current, stale, match)
	case local.capacity == 0 && len(stale) > 0:
		return split(stale, nil, match)
	case len(protected) > 0 && !serves(local.Service, match):
		return Route{Whole: protected[0], Split: protected[:1]}
	}
	return Route{Whole: local}
}

// capacity returns the fraction of the traffic that a service may take. It ignores instances that
// are still starting, so that scaling up does not cause a failover. It also ignores those that have
// expired, as it would if the cluster had removed them, unless they outnumber the healthy ones and
// have not been replaced.
func capacity(v *ServiceView, threshold float64, match func(*InstanceView) bool) float64 {
	healthy, expired, all := 0, 0, 0
	firstSilence := int64(math.MaxInt64)
	for _, i := range v.Instances {
		switch {
		case i.Status == registry.StatusStarting || i.contact.kept || !match(i):
		case !i.overdue():
			all++
			if i.Status.Serving() {
				healthy++
			}
		case i.Status.Serving():
			expired++
			firstSilence = min(firstSilence, cmp.Or(i.contact.suspected, firstSilence))
		}
	}

	replacements := 0
	for _, i := range v.Instances {
		if i.contact.registered > firstSilence && i.Status.Serving() && !i.overdue() && match(i) {
			replacements++
		}
	}
	if expired-replacements > healthy {
		all += expired
	}

	if healthy == 0 {
		return 0
	}
	if share := float64(healthy) / float64(all); share < threshold {
		return share / min(threshold, 1)
	}
	return 1
}

func serves(v *ServiceView, match func(*InstanceView) bool) bool {
	return slices.ContainsFunc(v.Instances, func(i *InstanceView) bool { return i.Serving && match(i) })
}

// split assigns traffic to the sites in order, each up to its capacity. If the total capacity is
// insufficient, the excess is spread over the sites in proportion to their capacity.
func split(sites, fallbacks []Site, match func(*InstanceView) bool) Route {
	left := 1.0
	for i := range sites {
		sites[i].Share = min(left, sites[i].capacity)
		left -= sites[i].Share
	}
	whole := max(0, slices.IndexFunc(sites, func(s Site) bool { return s.capacity == 1 }))
	sites = append(sites, fallbacks...)
	for i := range sites {
		sites[i].Share /= 1 - left
		sites[i].Service = unprotected(sites[i].Service, match)
		if sites[i].capacity < 1 { // the other sites stand in for the expired instances
			sites[i].Service = narrow(sites[i].Service, match, func(i *InstanceView) bool { return !i.overdue() })
		}
	}
	return Route{Whole: sites[whole], Split: sites}
}

// unprotected returns the service as it would be without a protect threshold.
func unprotected(v *ServiceView, match func(*InstanceView) bool) *ServiceView {
	if !v.Protected {
		return v
	}
	n := *narrow(v, match, func(i *InstanceView) bool { return i.Status.Serving() })
	n.Protected = false
	return &n
}

// narrow returns the service with traffic only for the instances that keep accepts. If a standby is
// waiting for the others, they keep their traffic, or the site would have a share and no instance.
func narrow(v *ServiceView, match, keep func(*InstanceView) bool) *ServiceView {
	n := v.with(func(i *InstanceView) bool { return i.Serving && keep(i) })
	if v.HasStandbys() && !serves(n, match) {
		return v
	}
	return n
}
