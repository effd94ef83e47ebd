package problem

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// addSilent adds the problem of a service whose only fault is that some or all instances are
// unconfirmed, unless the problem of a mass expiry covers it.
func (e *evaluation) addSilent(name string, c *census, severity Severity) {
	e.down[name] = severity == Critical
	switch {
	case e.suspects != nil && e.leasesExpired(c):
		e.silenced = append(e.silenced, c)
	case e.down[name]:
		e.add(ServiceDown, severity, name, func() Problem { return e.describeSilent(name, c) })
	default:
		e.add(ServiceDegraded, severity, name, func() Problem { return e.describeSilent(name, c) })
	}
}

func (e *evaluation) describeSilent(name string, c *census) Problem {
	kind := "problem.service_partly_silent"
	if c.healthy() == 0 {
		kind = "problem.service_silent"
	}
	p := Problem{
		Service: name, Start: e.began(e.latest(c, silent), silent),
		Problem: phrase.New(kind, "service", name, "silent", c.count[silent], "instances", c.total()),
	}
	e.addSilenceCause(&p, c)
	return p
}

func (e *evaluation) addSilenceCause(p *Problem, c *census) {
	p.AffectedNodes = c.nodes(silent)
	if p.Nodes = e.silentHosts(c); len(p.Nodes) > 0 {
		p.Cause = phrase.New("cause.hosts_silent", "nodes", p.Nodes)
		p.Remedy = phrase.New("remedy.service_silent", "service", p.Service)
		return
	}

	kind, last := "cause.instance_silent", &e.latest(c, silent).Instance
	if last.Node != "" {
		kind += "_on"
	}
	p.instance = last.ID
	p.Cause = phrase.New(kind, "instance", last.ID, "node", quote(last.Node))
	p.Remedy = phrase.New("remedy.program_silent", "service", p.Service)
}

func suspectMark(lease int64) string {
	return fmt.Sprintf("%s%016x", registry.SuspectMark, uint64(lease))
}

// silentSince returns when an instance's lease was marked as suspect, if the caller may know.
func (e *evaluation) silentSince(i *catalog.InstanceView) Start {
	if mark := suspectMark(i.Lease); i.Suspect && e.mayReadKey(mark) {
		return e.History.Written(mark)
	}
	return Start{}
}

// hasSilentAgent reports whether the agent of an instance's host is known to be silent. A program that
// renews its own lease says nothing about its host.
func (e *evaluation) hasSilentAgent(i *catalog.InstanceView) bool {
	if !i.Suspect || i.Instance.Node == "" {
		return false
	}
	h, _ := e.Hosts.Get(i.Instance.Node)
	return h.Record != nil && !h.Record.Inferred && (i.Lease == h.Record.Lease || h.State != hostrecord.Up)
}

func (e *evaluation) silentHosts(services ...*census) (names []string) {
	for _, c := range services {
		for _, i := range c.in(silent) {
			if e.hasSilentAgent(i) {
				names = append(names, quote(i.Instance.Node))
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// checkMassExpiry adds one problem for the leases that have expired together, and for their services.
func (e *evaluation) checkMassExpiry() {
	t := e.suspects
	if t == nil {
		return
	}
	var unknown, others []string
	severity := Warning
	for _, c := range e.silenced {
		if name := hostrecord.ServiceName(c.NS, c.Name); e.down[name] {
			unknown, severity = append(unknown, name), Critical
		} else {
			others = append(others, name)
		}
	}

	e.add(Cluster, severity, t.name(), func() Problem {
		p := Problem{Start: t.Start, Problem: t.Problem, Cause: troubleCause(t.name()), Remedy: t.Remedy}
		lost, hosts := hostNames(e.expiredHosts), e.silentHosts(e.silenced...)
		p.Services, p.Nodes = slices.Concat(unknown, others), slices.Concat(lost, hosts)
		if len(lost) > 0 {
			p.Cause = phrase.New("cause.suspects_lost", "nodes", lost)
		}
		if len(unknown) > 0 {
			p.Problem = phrase.New("problem.services_silent", "services", unknown)
		}
		if len(unknown) > 0 && len(hosts) > 0 {
			p.Cause = phrase.New("cause.hosts_silent", "nodes", p.Nodes)
		}
		if len(p.Services) > 0 && len(hosts) == 0 && e.mayReadPrefix(hostrecord.HostPrefix) {
			p.Cause = phrase.New("cause.programs_silent")
			p.Remedy = phrase.New("remedy.program_silent", "service", p.Services[0])
		}
		return p
	})
}
