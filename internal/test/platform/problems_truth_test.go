//go:build linux

package platform

import (
	"maps"
	"slices"
	"strings"
)

// A problem is an entry of the members' problem list, without its texts and times.
type problem struct{ severity, kind, subject string }

// anySeverity in an expected problem matches a warning and a critical entry.
const anySeverity = ""

func (p problem) String() string {
	return strings.TrimSpace(p.severity + " " + p.kind + " " + p.subject)
}

func critical(kind string, subject ...string) problem {
	return problem{"critical", kind, strings.Join(subject, " ")}
}

func warning(kind string, subject ...string) problem {
	return problem{"warning", kind, strings.Join(subject, " ")}
}

// A need says whether a problem must be listed. The zero value means that it must not be.
type need int

const (
	// allowed is for a problem that depends on timing which the test does not control.
	allowed need = iota + 1
	required
)

// A problemSet holds the problems that the members may or must list.
type problemSet map[problem]need

// either returns the set that accepts the lists of all the given sets.
func either(sets ...problemSet) problemSet {
	all := problemSet{}
	for _, set := range sets {
		for p := range set {
			all[p] = required
			if slices.ContainsFunc(sets, func(s problemSet) bool { return s[p] != required }) {
				all[p] = allowed
			}
		}
	}
	return all
}

// expectedProblems returns the problems that follow from the expected state.
func (w *world) expectedProblems() problemSet {
	want := w.registryProblems()
	if !w.local.hasQuorum() {
		// The last member reports the state that it had when the quorum was lost.
		want = either(append(w.recentProblems, want)...)
		want[critical("cluster", "no_quorum")] = required
		return want
	}
	for _, m := range w.local.members {
		if !m.up.Load() {
			want[warning("cluster", "down", m.name)] = required
		}
	}
	if w.storeFull {
		want[critical("quota")] = required
	}
	return want
}

// registryProblems returns the expected problems of services, hosts and the link.
func (w *world) registryProblems() problemSet {
	canFailOver := w.remoteServes()
	if w.link.isCut() {
		canFailOver = w.link.servedAtCut
	}
	want := w.serviceProblems(canFailOver)
	for _, h := range w.allHosts() {
		switch {
		case h.lost():
			want[w.lossOf(h)] = required
		case h.badFiles || h.reloadIncomplete:
			want[warning("agent_stuck", h.name)] = required
		case h.stuck != 0:
			want[warning("agent_stuck", h.name)] = h.stuck
		}
		if h.forbidden != "" && !h.lost() {
			want[critical("service_down", h.forbidden)] = required
		}
	}
	if w.shortLived && len(w.excuses) > 0 {
		// A delay of a few seconds makes such a certificate overdue.
		want[warning("certificate", "host_not_renewed")] = allowed
	}
	for _, service := range w.vanished {
		want[critical("service_vanished", service)] = required
	}
	maps.Copy(want, w.linkProblems(want))
	return want
}

// remoteServes reports whether the service "api" has an instance to fail over to.
func (w *world) remoteServes() bool { return w.serving(w.remote, "api", true) != "" }

func (w *world) serviceProblems(canFailOver bool) problemSet {
	// Instances that are starting look like a deployment, which is no problem for two minutes.
	needFor := func(causes []*instance) need {
		if slices.ContainsFunc(causes, func(i *instance) bool { return !i.starting }) {
			return required
		}
		return allowed
	}
	want := problemSet{}
	for _, service := range []string{"web", "api"} {
		all := w.instancesWhere(func(i *instance) bool { return i.in == w.local && i.service == service && !i.host.lost() })
		failing := slices.DeleteFunc(slices.Clone(all), func(i *instance) bool { return i.drained || w.healthy(i) })
		switch down := w.serving(w.local, service, false) == ""; {
		case down && service == "api" && canFailOver:
			want[warning("service_failed_over", service, "eu")] = needFor(all)
		case down && len(failing) < len(all) && needFor(failing) == allowed:
			// Drains are the cause. The severity depends on whether another instance was lost since.
			want[problem{anySeverity, "service_down", service}] = needFor(all)
		case down:
			want[critical("service_down", service)] = needFor(all)
		case len(failing) > 0:
			want[warning("service_degraded", service)] = needFor(failing)
		}
	}
	return want
}

// lossOf returns the problem of a lost host. It is critical if no other host has one of the host's
// services. That service is then not listed separately.
func (w *world) lossOf(h *host) problem {
	subject := append([]string{h.name}, slices.Sorted(slices.Values(h.services))...)
	for _, service := range h.services {
		if !slices.ContainsFunc(w.hosts, func(other *host) bool { return !other.lost() && slices.Contains(other.services, service) }) {
			return critical("host_lost", subject...)
		}
	}
	return warning("host_lost", subject...)
}

// linkProblems returns the problems of the link's two replicas, given those of the services. A
// stale replica of the registry is critical while a service has failed over to it.
func (w *world) linkProblems(services problemSet) problemSet {
	registry, keys := warning("link_stale", "eu"), warning("link_stale", "eu", "/eu/config/")
	inUse, failedOver := critical("link_stale", "eu"), services[warning("service_failed_over", "api", "eu")] != 0
	want := problemSet{}
	switch l := w.link; {
	case l.stale && failedOver:
		want = problemSet{inUse: required, keys: required}
	case l.stale:
		want = problemSet{registry: required, keys: required}
	case l.isCut() || w.storeFull:
		// The link reports an error at once, and the replica becomes stale later.
		want = problemSet{registry: allowed, keys: allowed}
		if failedOver {
			want[inUse] = allowed
		}
	case l.holding:
		want = problemSet{registry: allowed, keys: allowed}
	}
	if w.link.skipsKey {
		want[keys] = required
	}
	return want
}

// expectedHosts returns the state and the address of each host that the members must list.
func (w *world) expectedHosts() map[string]hostEntry {
	want := map[string]hostEntry{}
	for _, h := range w.allHosts() {
		e := hostEntry{State: "up", Address: h.addr, Recorded: true, mayLackRecord: h.recordRefused}
		if h.left {
			e.State = "left"
		} else if h.lost() {
			e.State = "lost"
		}
		want[h.name] = e
	}
	return want
}
