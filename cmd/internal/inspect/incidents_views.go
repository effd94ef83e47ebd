package inspect

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// audiences lists what the typical readers of a service may read. Each includes the next. The
// history cannot apply the rules for a reader afterwards, so it stores their result for each
// audience.
var audiences = [...][]string{
	{keyspace.Registry, keyspace.Replicas, keyspace.Hosts},
	appAudience: {keyspace.Registry, keyspace.Replicas},
	{keyspace.Instances, keyspace.Health, keyspace.Overrides, keyspace.NodeOverrides, keyspace.Services},
	{keyspace.Instances, keyspace.Health},
	{keyspace.Instances},
}

var operatorAudience = []string{
	keyspace.Registry, keyspace.Replicas, keyspace.Hosts, keyspace.Vanished, keyspace.Backups,
}

// appAudience sees all services but no host, as a role from "role add --for app" does.
const appAudience = 1

// A review is the result of applying the rules once for the history.
type review struct {
	member string // the name of this member
	// current is set if the member has a quorum. Otherwise the review says nothing about services,
	// hosts or the other members.
	current bool
	found   []problem.Finding
	down    []string // sorted
	// covered holds the IDs of the outages in found that root sees as part of another problem.
	covered map[string]bool

	state      *problem.State
	byAudience [len(audiences)]map[string]problem.Finding // filled on demand
}

func newReview(state *problem.State, member string, current bool) *review {
	r := &review{member: member, current: current, state: state, covered: map[string]bool{}}
	r.found, r.down = problem.FindWithOutages(state)
	if len(r.down) == 0 {
		return r
	}

	listed := map[string]bool{}
	for _, f := range r.found {
		listed[f.ID] = true
	}
	for id, f := range r.findFor(appAudience) {
		if !listed[id] && r.isDown(f.Service()) {
			r.found, r.covered[id] = append(r.found, f), true
		}
	}
	return r
}

func (r *review) isDown(service string) bool {
	_, found := slices.BinarySearch(r.down, service)
	return found
}

func (r *review) selectDown(services []string) []string {
	return slices.DeleteFunc(slices.Clone(services), func(s string) bool { return !r.isDown(s) })
}

// isCauseGone reports whether an incident that is no longer found was about something other than a
// service, and none of its hosts is still lost.
func (r *review) isCauseGone(e *history.Event) bool {
	return !strings.HasPrefix(e.Action, "service_") && !slices.ContainsFunc(e.Hosts, func(name string) bool {
		h, _ := r.state.Hosts.Get(name)
		return h.State == hostrecord.Lost
	})
}

// findFor returns the problems that an audience sees, by ID. It omits the cluster's troubles, so
// that a mass expiry yields one problem for each service.
func (r *review) findFor(audience int) map[string]problem.Finding {
	if found := r.byAudience[audience]; found != nil {
		return found
	}

	var ranges []interval.Range
	for _, p := range audiences[audience] {
		ranges = append(ranges, prefix(p))
	}
	state, readable := *r.state, interval.Union(ranges...)
	state.Readable, state.Hosts.Readable = readable.Covers, readable.Covers
	state.Troubles, state.Enrollment, state.Hosts.Identity = nil, nil, nil

	found := map[string]problem.Finding{}
	for _, f := range problem.Find(&state) {
		found[f.ID] = f
	}
	r.byAudience[audience] = found
	return found
}

// views describes one incident of a service's problem for each audience that sees it.
func (r *review) views(f problem.Finding, id string) (views []history.View) {
	if f.Service() == "" {
		return nil
	}
	ns, svc, err := registry.ParseService(f.Service())
	if err != nil {
		return nil
	}

	for audience, prefixes := range audiences {
		seen, ok := r.findFor(audience)[f.ID]
		if !ok {
			continue
		}

		incidents := seen.Incidents()
		at := slices.IndexFunc(incidents, func(p problem.Problem) bool { return p.ID == id })
		if at < 0 {
			continue
		}

		p := incidents[at]
		v := history.View{Keys: narrowToService(prefixes, ns, svc), Detail: detailOf(p), Hosts: hostsOf(p)}
		if n := len(views); n > 0 && views[n-1].Detail == v.Detail {
			views = views[:n-1] // the further permissions have added nothing
		}
		views = append(views, v)
	}
	return views
}

// narrowToService restricts the prefixes that are divided by service to one service.
func narrowToService(prefixes []string, ns, svc string) (narrowed []string) {
	for _, p := range prefixes {
		switch p {
		case keyspace.Instances, keyspace.Health, keyspace.Overrides:
			p += ns + "/" + svc + "/"
		case keyspace.Services:
			p = registry.ServiceKey(ns, svc)
		}
		narrowed = append(narrowed, p)
	}
	return narrowed
}

// operatorViews shows an incident of the hosts or the cluster to a role from "role add --for operator",
// which reads all that the incident describes. Those of settings and of links for key prefixes name
// applications' keys.
func operatorViews(e history.Event, p problem.Problem) []history.View {
	kinds := []problem.Kind{
		problem.Cluster, problem.HostLost, problem.AgentStuck, problem.LinkStale,
		problem.BackupLate, problem.BackupUnverified,
	}
	if !slices.Contains(kinds, p.Kind) || len(p.Prefix) > 0 {
		return nil
	}
	return []history.View{{Keys: operatorAudience, Detail: e.Detail, Hosts: e.Hosts}}
}
