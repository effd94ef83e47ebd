package problem

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/app/inspect/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// checkSilent judges a service whose only fault is that some or all instances are unconfirmed. That is
// an outage once their leases have expired; until then, their agents may merely be restarting.
func (e *evaluation) checkSilent(name string, c *census) {
	inContact := func(i *catalog.InstanceView) bool {
		exists, expired := e.Hosts.Lease(i.Lease)
		return !i.Suspect || (exists && !expired)
	}
	expired := !slices.ContainsFunc(c.in(silent), inContact)
	e.down[name] = expired && c.healthy() == 0
	switch {
	case expired && e.suspects != nil:
		e.silenced = append(e.silenced, c)
	case e.down[name]:
		e.add(ServiceDown, Critical, name, func() Problem { return e.describeSilent(name, c) })
	default:
		e.add(ServiceDegraded, Warning, name, func() Problem { return e.describeSilent(name, c) })
	}
}

func (e *evaluation) describeSilent(name string, c *census) Problem {
	kind, last := "problem.service_partly_silent", e.latest(c, silent)
	if c.healthy() == 0 {
		kind = "problem.service_silent"
	}
	p := Problem{
		Service: name, Start: e.began(last, silent), Nodes: silentHosts(c),
		Problem: phrase.New(kind, "service", name, "silent", c.count[silent], "instances", c.total()),
		Cause:   phrase.New("cause.instance_silent", "instance", last.Instance.ID),
		Remedy:  phrase.New("remedy.service_silent", "service", name),
	}
	if len(p.Nodes) > 0 {
		p.Cause = phrase.New("cause.hosts_silent", "nodes", p.Nodes)
	}
	return p
}

// silentSince returns when an instance's lease was marked as suspect, if the caller may know.
func (e *evaluation) silentSince(i *catalog.InstanceView) Start {
	if mark := fmt.Sprintf("%s%016x", discovery.SuspectMark, uint64(i.Lease)); i.Suspect && e.mayReadKey(mark) {
		return e.History.Written(mark)
	}
	return Start{}
}

func silentHosts(services ...*census) (names []string) {
	for _, c := range services {
		for _, i := range c.in(silent) {
			if i.Suspect && i.Instance.Node != "" {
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
		lost, hosts := hostNames(e.expiredHosts), silentHosts(e.silenced...)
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
		return p
	})
}
