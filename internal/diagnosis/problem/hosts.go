package problem

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

const (
	// manyHosts is the number of hosts from which a common failure is listed as one problem.
	manyHosts = 5
	// lossGap is the longest time between two losses that count as a common failure.
	lossGap = time.Minute
)

// A host is a host that the caller may see, with a valid record.
type host struct {
	name string
	*hostrecord.Host
	revoked time.Time // zero unless the caller knows that the host's identity was revoked
}

func (e *evaluation) checkHosts() {
	var lost, stuck []host
	for _, entry := range e.Hosts.Records {
		// Most hosts are up and have no problems, which their record and lease alone show.
		state := entry.Record.State(e.Hosts.Lease(entry.Record.Lease))
		if entry.Err != nil || state != hostrecord.Lost && len(entry.Record.Problems) == 0 || !enroll.IsNodeName(entry.Name) {
			continue
		}
		switch h, _ := e.Hosts.Get(entry.Name); {
		case h.Record == nil:
		case h.State == hostrecord.Lost && e.plannedAbsence(h.Name) == nil:
			lost = append(lost, host{h.Name, h.Record, h.Revoked})
			for _, name := range h.Record.Services {
				if !slices.Contains(h.Record.Recovered, name) {
					e.lostHosts[name] = append(e.lostHosts[name], h.Name)
				}
			}
		case h.State == hostrecord.Up && h.Revoked.IsZero():
			stuck = append(stuck, host{h.Name, h.Record, h.Revoked})
		}
	}
	e.checkLost(lost)
	e.checkStuck(stuck)
	for _, h := range stuck {
		e.checkRefused(h)
	}
}

// lostHost returns a lost host that counts for a service, or "". The host of its last instance is
// judged with that instance instead, and one whose instances were drained with their drains.
func (e *evaluation) lostHost(n catalog.ServiceName) string {
	last := e.ownRecord(n)
	for _, node := range e.lostHosts[hostrecord.ServiceName(n.NS, n.Name)] {
		if (last == nil || last.Node != node) && !e.leftDrained(n, node) {
			return node
		}
	}
	if record := e.vanishedRecord(n); record != nil {
		return record.LostHost // it may have returned without the service
	}
	return ""
}

// lostAt returns when a host was lost. The leader sets Lost a moment after the loss.
func (e *evaluation) lostAt(h host) time.Time { return cmp.Or(h.Lost, e.Now) }

// checkLost reports each host by itself, unless many were lost in quick succession.
func (e *evaluation) checkLost(lost []host) {
	if simbug.On(simbug.LostHostUnlisted) {
		return
	}
	slices.SortStableFunc(lost, func(a, b host) int { return e.lostAt(a).Compare(e.lostAt(b)) })
	vanishedOn := map[string][]catalog.ServiceName{}
	for _, entry := range e.Vanished {
		ns, svc, _ := strings.Cut(entry.Name, "/")
		vanishedOn[entry.Record.Node] = append(vanishedOn[entry.Record.Node], catalog.ServiceName{NS: ns, Name: svc})
	}
	// A revoked host shares no failure with others.
	lost = slices.DeleteFunc(lost, func(h host) bool {
		if !h.revoked.IsZero() {
			e.addLoss([]host{h}, vanishedOn)
		}
		return !h.revoked.IsZero()
	})
	for len(lost) > 0 {
		n := 1
		for n < len(lost) && e.lostAt(lost[n]).Sub(e.lostAt(lost[n-1])) <= lossGap {
			n++
		}
		if n >= manyHosts {
			e.addLoss(lost[:n], vanishedOn)
		} else {
			for i := range n {
				e.addLoss(lost[i:i+1], vanishedOn)
			}
		}
		lost = lost[n:]
	}
}

// A loss is the loss of one or more hosts, and its effect on their services.
type loss struct {
	hosts []host
	// The services that the hosts ran: those without an instance or a failover, those that other data
	// centres answer for, and the rest.
	gone, remote, others []string
}

func (e *evaluation) addLoss(group []host, vanishedOn map[string][]catalog.ServiceName) {
	l, names := loss{hosts: group}, map[string]bool{}
	for _, h := range group {
		for _, name := range h.Services {
			names[name] = true
		}
		// The host's record may list only some of its services.
		for _, n := range vanishedOn[h.name] {
			if isService(n) && e.lacksInstances(n) {
				names[hostrecord.ServiceName(n.NS, n.Name)] = true
			}
		}
	}
	for name := range names {
		n := splitService(name)
		if !e.lacksInstances(n) || !isService(n) || !e.accountsFor(group, n) {
			l.others = append(l.others, name)
			continue
		}
		switch f := e.factsOfAbsent(n); {
		case f.failedOver && (!f.drained || f.minimum):
			l.remote, e.explained[n] = append(l.remote, name), true
		case f.severity() != Critical:
			l.others = append(l.others, name)
		case e.failoverHidden(e.Registry.Service(n.NS, n.Name)) && e.vanishedRecord(n) != nil:
			l.others = append(l.others, name) // the service's own entry says that it may have failed over
		default:
			l.gone, e.explained[n], e.down[name] = append(l.gone, name), true, true
		}
	}
	if len(l.gone)+len(l.remote) == 0 && group[0].revoked.IsZero() && e.duringMassExpiry(group[0]) && e.duringMassExpiry(group[len(group)-1]) {
		e.expiredHosts = append(e.expiredHosts, group...)
		return
	}
	severity, subject := Warning, group[0].name
	if len(l.gone) > 0 {
		severity = Critical
	}
	if len(group) > 1 {
		subject += "+"
	}
	e.add(HostLost, severity, subject, func() Problem { return e.describeLoss(l) })
}

// duringMassExpiry reports whether a host was lost when the leases that are now suspect expired. The
// cluster keeps only leases with instances as suspect, so the same failure loses an idle host.
func (e *evaluation) duringMassExpiry(h host) bool {
	return !e.massExpiry.IsZero() && e.lostAt(h).Sub(e.massExpiry).Abs() <= lossGap
}

// firstOutage returns when the first of the services in l.gone lost its last instance.
func (e *evaluation) firstOutage(l loss) (first Start) {
	lastLost := map[string]time.Time{}
	for _, h := range l.hosts { // in the order of their loss
		for _, name := range h.Services {
			lastLost[name] = h.Lost
		}
	}
	for _, name := range l.gone {
		at := lastLost[name]
		if record := e.vanishedRecord(splitService(name)); record != nil {
			at = record.Since
		}
		first = first.earlier(e.recorded(at))
	}
	return first
}

// splitService is the inverse of [hostrecord.ServiceName].
func splitService(name string) catalog.ServiceName {
	svc, ns, _ := strings.Cut(name, ".")
	return catalog.ServiceName{NS: cmp.Or(ns, registry.DefaultNamespace), Name: svc}
}

// accountsFor reports whether the loss of the hosts explains why a service has no instance. It does
// not if they were replaced, or if the service outlived them and vanished later.
func (e *evaluation) accountsFor(group []host, n catalog.ServiceName) bool {
	record, last, name := e.vanishedRecord(n), group[len(group)-1], hostrecord.ServiceName(n.NS, n.Name)
	isNamed := func(h host) bool { return h.name == record.Node || h.name == record.LostHost }
	if record != nil && slices.ContainsFunc(group, isNamed) {
		return true
	}
	counts := func(h host) bool { return slices.Contains(h.Services, name) && !slices.Contains(h.Recovered, name) }
	return slices.ContainsFunc(group, counts) &&
		(record == nil || last.Lost.IsZero() || record.Since.Sub(last.Lost) <= lossGap)
}

func (e *evaluation) describeLoss(l loss) Problem {
	l.others = slices.DeleteFunc(l.others, func(name string) bool {
		_, _, err := registry.ParseService(name)
		return err != nil
	})
	for _, names := range [][]string{l.gone, l.remote, l.others} {
		slices.Sort(names)
	}
	first := l.hosts[0]
	p := Problem{Start: e.recorded(first.Lost), Services: slices.Concat(l.gone, l.remote, l.others)}
	if len(l.gone) > 0 { // the entry is critical, which the earlier losses may not have been
		p.Start = p.later(e.firstOutage(l))
	}
	kind, args := "problem.host_lost", []any{"services", p.Services, "gone", l.gone, "remote", l.remote}
	switch {
	case !first.revoked.IsZero():
		p.Node, kind, args = first.name, "problem.host_revoked", append(args, "node", first.name)
		p.Cause, p.Remedy = phrase.New("cause.host_revoked", "time", first.revoked), phrase.New("remedy.host_revoked", "node", first.name)
	case len(l.hosts) == 1:
		p.Node, args = first.name, append(args, "node", first.name)
		p.Cause, p.Remedy = lossCause(first), phrase.New("remedy.host_lost", "node", first.name)
	default:
		p.Nodes = hostNames(l.hosts)
		kind, args = "problem.hosts_lost", append(args, "count", len(l.hosts), "nodes", p.Nodes)
		p.Cause, p.Remedy = phrase.New("cause.hosts_lost"), phrase.New("remedy.hosts_lost")
	}
	switch {
	case len(l.gone) > 0 && len(l.remote) > 0:
		kind += "_gone_remote"
	case len(l.gone) > 0:
		kind += "_gone"
	case len(l.remote) > 0:
		kind += "_remote"
	case len(l.others) > 0:
		kind += "_services"
	}
	p.Problem = phrase.New(kind, args...)
	return p
}

func lossCause(h host) phrase.Phrase {
	switch {
	case h.Inferred:
		return phrase.New("cause.host_inferred")
	case !h.Stopped.IsZero():
		return phrase.New("cause.host_stopped", "time", h.Stopped)
	case !h.LastContact.IsZero():
		return phrase.New("cause.host_silent_since", "time", h.LastContact)
	}
	return phrase.New("cause.host_silent")
}

func hostNames(group []host) (names []string) {
	for _, h := range group {
		names = append(names, h.name)
	}
	slices.Sort(names)
	return names
}

// checkRefused reports the services that have no instance because the cluster refuses that of h.
func (e *evaluation) checkRefused(h host) {
	for _, name := range h.Services {
		n := splitService(name)
		i := slices.IndexFunc(h.Problems,
			func(p hostrecord.Problem) bool { return strings.Contains(p.Text, n.String()+"/") })
		if i < 0 || !isService(n) || e.explained[n] || !e.lacksInstances(n) || e.vanishedRecord(n) != nil ||
			e.failoverTarget(e.Registry.Service(n.NS, n.Name)) != "" {
			continue
		}
		e.explained[n] = true
		f := e.factsOfAbsent(n)
		f.drained = false // no drain explains a refusal
		e.addDown(ServiceDown, name, f, func() Problem {
			refusal := h.Problems[i]
			return Problem{
				Service: name, Node: h.name, Start: e.recorded(refusal.Since),
				Problem: phrase.New("problem.service_refused", "service", name, "node", h.name),
				Cause:   phrase.New("cause.agent_stuck", "part", quote(refusal.Part), "text", quote(refusal.Text)),
				Remedy:  phrase.New("remedy.agent_stuck", "node", h.name),
			}
		})
	}
}

// checkStuck reports each agent by itself, unless many have the same first problem.
func (e *evaluation) checkStuck(stuck []host) {
	type symptom struct{ part, text string }
	groups := map[symptom][]host{}
	for _, h := range stuck {
		if len(h.Problems) > 0 {
			s := symptom{h.Problems[0].Part, h.Problems[0].Text}
			groups[s] = append(groups[s], h)
		}
	}
	for s, group := range groups {
		if len(group) >= manyHosts {
			subject := fmt.Sprintf("+%08x", crc32.ChecksumIEEE([]byte(s.part+"\x00"+s.text)))
			e.add(AgentStuck, Warning, subject, func() Problem { return e.describeStuck(group) })
			continue
		}
		for _, h := range group {
			e.add(AgentStuck, Warning, h.name, func() Problem { return e.describeStuck([]host{h}) })
		}
	}
}

func (e *evaluation) describeStuck(group []host) Problem {
	h := group[0]
	p := Problem{
		Cause:  phrase.New("cause.agent_stuck", "part", quote(h.Problems[0].Part), "text", quote(h.Problems[0].Text)),
		Remedy: phrase.New("remedy.agent_stuck", "node", h.name),
	}
	if len(group) > 1 {
		for _, h := range group {
			p.Start = p.earlier(e.recorded(h.Problems[0].Since))
		}
		p.Nodes = hostNames(group)
		p.Problem = phrase.New("problem.agents_stuck", "count", len(group), "nodes", p.Nodes)
		return p
	}
	var parts []string
	for _, reported := range h.Problems {
		parts, p.Start = append(parts, quote(reported.Part)), p.earlier(e.recorded(reported.Since))
	}
	slices.Sort(parts)
	p.Node, p.Problem = h.name, phrase.New("problem.agent_stuck", "node", h.name, "parts", slices.Compact(parts))
	return p
}
