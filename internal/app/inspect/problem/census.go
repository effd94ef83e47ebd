package problem

import (
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// A visibility says which of a service's keys the caller may read. The registry's HTTP API makes
// the same distinctions.
type visibility struct{ instances, health, overrides bool }

func (e *evaluation) visibility(n catalog.ServiceName) visibility {
	if e.wholeRegistry {
		return visibility{true, true, true}
	}
	all := discovery.Ref{NS: n.NS, Svc: n.Name}
	if !e.mayReadPrefix(all.InstanceKey()) {
		return visibility{}
	}
	return visibility{
		instances: true, health: e.mayReadPrefix(all.HealthKey()),
		overrides: e.mayReadPrefix(all.OverrideKey()) && e.mayReadPrefix(discovery.NodeOverrideKey("")),
	}
}

// A condition is the part that an instance plays in the rules.
type condition int

const (
	passing    condition = iota
	warning              // gets traffic although a check warns
	failing              // critical, or with records that cannot be decoded
	withdrawn            // drained or put into maintenance by an operator
	changing             // starting or draining by itself, as in a deployment
	concealed            // gets no traffic, for a reason that the caller may not read
	conditions           // the number of conditions
)

// condition classifies an instance by what the caller may read. Whether an instance gets traffic is
// never secret, because DNS shows it. A suspect instance keeps its last known health, because the
// mass expiry is a problem of its own.
func (sees visibility) condition(i *catalog.InstanceView) condition {
	if i.Status == discovery.StatusPassing {
		return passing
	}
	health, override := i.Health, i.Override
	if !sees.health {
		health = nil
	}
	if !sees.overrides {
		override = nil
	}
	status := discovery.Effective(&i.Instance, health, override, false)
	if status == discovery.StatusSuspect { // a check has timed out, but has not failed yet
		status = health.Status
	}

	switch {
	case status.Serving() && !i.Serving && !i.Status.Serving():
		return concealed
	case status == discovery.StatusPassing:
		return passing
	case status == discovery.StatusWarning:
		return warning
	case status == discovery.StatusCritical, status == discovery.StatusUnknown:
		return failing
	case override != nil && override.Admin != "":
		return withdrawn
	}
	return changing
}

// A census counts a service's instances and workers by their condition.
type census struct {
	*catalog.ServiceView
	sees  visibility
	count [conditions]int
}

func takeCensus(v *catalog.ServiceView, sees visibility) *census {
	c := &census{ServiceView: v, sees: sees}
	for _, list := range [][]*catalog.InstanceView{v.Instances, v.Workers} {
		for _, i := range list {
			c.count[sees.condition(i)]++
		}
	}
	return c
}

func (c *census) total() int { return len(c.Instances) + len(c.Workers) }

func (c *census) healthy() int { return c.count[passing] + c.count[warning] }

// in returns the instances that are in the given condition, sorted by ID.
func (c *census) in(wanted condition) (list []*catalog.InstanceView) {
	if c.count[wanted] == 0 {
		return nil
	}
	for _, i := range c.WithWorkers() {
		if c.sees.condition(i) == wanted {
			list = append(list, i)
		}
	}
	return list
}
