package problem

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// A visibility says which of a service's keys the caller may read. The registry's HTTP API makes
// the same distinctions.
type visibility struct{ instances, health, overrides bool }

func (e *evaluation) visibility(n catalog.ServiceName) visibility {
	if e.wholeRegistry {
		return visibility{true, true, true}
	}
	all := registry.Ref{NS: n.NS, Svc: n.Name}
	if !e.mayReadPrefix(all.InstanceKey()) {
		return visibility{}
	}
	return visibility{
		instances: true, health: e.mayReadPrefix(all.HealthKey()),
		overrides: e.mayReadPrefix(all.OverrideKey()) && e.mayReadPrefix(registry.NodeOverrideKey("")),
	}
}

type condition = verdict.Condition

const (
	passing   = verdict.Passing
	warning   = verdict.Warning
	silent    = verdict.Unconfirmed
	failing   = verdict.Failing
	withdrawn = verdict.Drained
	changing  = verdict.Deploying
	concealed = verdict.Concealed
)

// condition classifies an instance by what the caller may read. Whether an instance gets traffic is
// never secret, because DNS shows it. Neither is that it is suspect.
func (sees visibility) condition(i *catalog.InstanceView) condition {
	if i.Status == registry.StatusPassing || i.Status == registry.StatusSuspect {
		return verdict.ConditionOf(i.Status, nil)
	}
	health, override := i.Health, i.Override
	if !sees.health {
		health = nil
	}
	if !sees.overrides || (override.IsAgentDrain() && i.Instance.State == registry.StateDraining) {
		override = nil
	}
	status := registry.Effective(&i.Instance, health, override, false)
	if status.Serving() && !i.Serving && !i.Status.Serving() {
		return concealed
	}
	return verdict.ConditionOf(status, override)
}

// A census counts a service's instances and workers by their condition.
type census struct {
	*catalog.ServiceView
	sees  visibility
	count verdict.Count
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

// census takes the census of a service, which the registry need not know.
func (e *evaluation) census(n catalog.ServiceName) *census {
	v := e.Registry.Service(n.NS, n.Name)
	if v == nil {
		v = &catalog.ServiceView{NS: n.NS, Name: n.Name}
	}
	return takeCensus(v, e.visibility(n))
}

func (c *census) name() catalog.ServiceName { return catalog.ServiceName{NS: c.NS, Name: c.Name} }

// tags yields the condition and the tags of each instance.
func (c *census) tags(yield func(condition, []string) bool) {
	for _, i := range c.WithWorkers() {
		if !yield(c.sees.condition(i), i.Instance.Tags) {
			return
		}
	}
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

// nodes returns the sorted hosts of the instances that are in one of the conditions.
func (c *census) nodes(conditions ...condition) (names []string) {
	for _, i := range c.WithWorkers() {
		if slices.Contains(conditions, c.sees.condition(i)) {
			names = append(names, i.Instance.Node)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}
