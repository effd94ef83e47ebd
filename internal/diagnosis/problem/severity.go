package problem

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// none is the severity of a service that has no problem.
const none Severity = ""

// facts holds all that decides the severity of a service. testdata/severity.md defines each fact,
// and gives [facts.severity] as a table.
type facts struct {
	failedOver bool // lookups go to another data centre, and not merely during a deployment
	healthy    bool // an instance is healthy
	impaired   bool // an instance fails, warns, is silent or is stuck, or the minimum is not met
	enough     bool // there is a minimum, and that many instances pass
	tagLost    bool // no healthy instance has all tags of some failing or silent one

	minimum bool // the policy has a minimum
	routine bool // the service looks retired, or is being deployed
	outage  bool // the leader has recorded an outage
	silent  bool // the instances are silent, but not all of their leases have expired
	drained bool // see onlyDrained
}

// severity returns the severity of the problem that covers a service, whichever kind it has.
func (f facts) severity() Severity {
	switch {
	case f.failedOver:
		return Warning
	case f.healthy && f.tagLost:
		return Warning
	case f.healthy && f.impaired && !f.enough:
		return Warning
	case f.healthy:
		return none
	case f.routine && !f.minimum:
		return none
	case f.outage:
		return Critical
	case f.silent:
		return Warning
	case f.drained:
		return Warning
	}
	return Critical
}

// gatherFacts returns what the caller can tell about a service.
func (e *evaluation) gatherFacts(c *census) facts {
	f := e.ownFacts(c)
	if !f.healthy && e.lostHost(c.name()) != "" {
		f.routine, f.drained, f.outage = false, false, e.inOutage(c.name())
		f.failedOver = e.failoverTarget(c.ServiceView) != ""
	}
	return f
}

// ownFacts is like gatherFacts, but ignores the lost hosts.
func (e *evaluation) ownFacts(c *census) facts {
	n := c.name()
	minimum, record, remote := e.minHealthy(n), e.ownRecord(n), e.failoverTarget(c.ServiceView) != ""
	f := facts{
		healthy:  c.healthy() > 0,
		impaired: c.healthy() < minimum || c.count.Sum(failing, warning, silent) > 0 || len(e.stuckStarting(c)) > 0,
		enough:   minimum > 0 && c.count[passing] >= minimum,
		tagLost:  c.count.Sum(failing, silent) > 0 && verdict.LostTags(c.tags) != nil,
		minimum:  minimum > 0,
		outage:   record != nil && record.Outage,
		silent:   c.count.Verdict() == verdict.Silent && !e.leasesExpired(c),
	}

	// A deployment may replace all instances at once, so it is no problem until it takes too long.
	// A service that had vanished is not being deployed, and stays down until an instance is
	// healthy.
	deploying := record == nil && c.count[changing] > 0 && c.count.Verdict() != verdict.Silent &&
		c.count.Sum(failing, withdrawn, concealed) == 0 && !e.stuck(c)
	f.failedOver = remote && (!deploying || f.minimum)
	f.routine = deploying || (c.total() == 0 && record == nil && !e.failoverExhausted(c.ServiceView))
	f.drained = !f.healthy && c.count.Verdict() != verdict.Silent && e.onlyDrained(c, record)
	return f
}

// factsOfAbsent is like gatherFacts, for a service without instances that a record shows not to be
// retired.
func (e *evaluation) factsOfAbsent(n catalog.ServiceName) facts {
	f := e.gatherFacts(e.census(n))
	f.routine = false
	return f
}

// leasesExpired reports whether the leases of all silent instances have expired. Until then, their
// agents may merely be restarting.
func (e *evaluation) leasesExpired(c *census) bool {
	return !slices.ContainsFunc(c.in(silent), func(i *catalog.InstanceView) bool {
		exists, expired := e.Hosts.Lease(i.Lease)
		return !i.Suspect || (exists && !expired)
	})
}

// addDown adds a problem for a service that has no healthy instance.
func (e *evaluation) addDown(kind Kind, service string, f facts, describe func() Problem) {
	found := newFinding(kind, f.severity(), service, describe)
	e.down[service] = found.Severity == Critical
	found.Planned = !e.down[service] && f.drained
	e.found = append(e.found, found)
}
