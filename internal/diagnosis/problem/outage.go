package problem

import (
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// OutageAfter is how long a service must be down before the leader records its outage. It equals the
// delay of alerts and notices, so that stopping a program just before its drain leaves no record.
const OutageAfter = 30 * time.Second

// An Outage describes a service that a critical problem covers.
type Outage struct {
	Start           // when it lost its last healthy instance
	LostHost string // see [hostrecord.Vanished]
}

// Outages returns the services that a critical problem covers. The registry must be loaded.
func Outages(s *State) map[catalog.ServiceName]Outage {
	e := evaluate(s)
	outages := map[catalog.ServiceName]Outage{}
	for name, down := range e.down {
		if !down {
			continue
		}
		n := splitService(name)
		c := e.census(n)
		o := Outage{Start: e.lastLoss(c)}
		if c.count.Verdict() == verdict.Silent {
			o.Start = o.later(e.silentSince(e.latest(c, silent)))
		}
		if o.Since.IsZero() && c.total() == 0 && e.minHealthy(n) > 0 {
			o.Start = e.History.Written(registry.ServiceKey(n.NS, n.Name))
		}
		if node := e.lostHost(n); node != "" && e.ownFacts(c).severity() != Critical {
			o.LostHost = node
		}
		outages[n] = o
	}
	return outages
}

// Recovered reports whether a service has a healthy instance or has failed over, which ends an
// outage.
func Recovered(registry *catalog.Snapshot, n catalog.ServiceName) bool {
	e := evaluation{State: &State{Registry: registry}, wholeRegistry: true}
	c := e.census(n)
	return c.healthy() > 0 || e.failoverTarget(c.ServiceView) != ""
}

// ownRecord is like vanishedRecord, but omits an outage that only a lost host has caused.
func (e *evaluation) ownRecord(n catalog.ServiceName) *hostrecord.Vanished {
	record := e.vanishedRecord(n)
	switch {
	case record == nil, record.LostHost == "":
		return record
	case record.Instance == "", record.Cause == hostrecord.CauseOutage:
		return nil
	}
	own := *record
	own.Outage = false
	return &own
}

// inOutage reports whether the leader has recorded an outage of the service, which nothing excuses.
func (e *evaluation) inOutage(n catalog.ServiceName) bool {
	record := e.vanishedRecord(n)
	return record != nil && record.Outage
}

// minHealthy returns the number of healthy instances that a service's policy expects. It returns 0 if
// the caller may not read the policy.
func (e *evaluation) minHealthy(n catalog.ServiceName) int {
	v := e.Registry.Service(n.NS, n.Name)
	if v == nil || v.Policy.MinHealthy == 0 || !e.mayReadKey(registry.ServiceKey(n.NS, n.Name)) {
		return 0
	}
	return int(v.Policy.MinHealthy)
}

// describeShortage describes a service that has fewer healthy instances than its policy expects.
func (e *evaluation) describeShortage(n catalog.ServiceName, c *census) Problem {
	name := hostrecord.ServiceName(n.NS, n.Name)
	args := []any{"service", name, "healthy", c.healthy(), "min", e.minHealthy(n)}
	p := Problem{
		Service: name, Problem: phrase.New("problem.service_short", args...), Start: e.lastLoss(c),
		Cause: phrase.New("cause.service_short"), Remedy: phrase.New("remedy.service_short", args...),
	}
	if !e.inOutage(n) {
		p.Start = p.later(e.History.Written(registry.ServiceKey(n.NS, n.Name)))
	}
	p.AtLeast = true
	if c.total() == 0 {
		p.Problem = e.outage(c.ServiceView, "problem.service_missing", args...)
		p.Cause = phrase.New("cause.service_absent")
	}

	if c.count.Sum(withdrawn, failing, concealed, changing) > 0 {
		e.addCause(&p, c)
	} else if c.count[silent] > 0 {
		e.addSilenceCause(&p, c)
	}
	return p
}
