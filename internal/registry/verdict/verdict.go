// Package verdict judges a service by its confirmed instances. The problems, the metrics, the console
// and "service list" all use it. It does not decide which instances get traffic.
package verdict

import (
	"iter"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// A Condition is the part that an instance plays in the verdict.
type Condition int

// The conditions of an instance.
const (
	Passing     Condition = iota
	Warning               // gets traffic although a check warns
	Unconfirmed           // its host has gone silent, or a check has timed out
	Failing               // critical, or with records that cannot be decoded
	Drained               // drained or put into maintenance by an operator
	Deploying             // starting or draining by itself
	Concealed             // gets no traffic, for a reason that the caller may not read
	conditions
)

// ConditionOf classifies an instance by its effective status and its override, which may be nil.
func ConditionOf(status registry.Status, override *registry.Override) Condition {
	switch {
	case status == registry.StatusPassing:
		return Passing
	case status == registry.StatusWarning:
		return Warning
	case status == registry.StatusSuspect:
		return Unconfirmed
	case status == registry.StatusCritical, status == registry.StatusUnknown:
		return Failing
	case override != nil && override.Admin != "":
		return Drained
	}
	return Deploying
}

// A Count holds the number of a service's instances in each condition.
type Count [conditions]int

// Sum returns the number of instances in any of the given conditions.
func (c *Count) Sum(of ...Condition) (n int) {
	for _, condition := range of {
		n += c[condition]
	}
	return n
}

// A Verdict is the state of a service.
type Verdict string

// The verdicts. A service has a healthy instance only in the first two.
const (
	Healthy   Verdict = "healthy"
	Degraded  Verdict = "degraded"  // some instances fail, warn or are unconfirmed
	Silent    Verdict = "silent"    // some are unconfirmed, and none is known to fail
	Down      Verdict = "down"      // some fail
	Withdrawn Verdict = "withdrawn" // operators have drained all
	Changing  Verdict = "changing"  // some are starting or draining by themselves
	Empty     Verdict = "empty"
	Vanished  Verdict = "vanished" // empty, with a record of an accident
)

// Verdict returns the state of the service.
func (c *Count) Verdict() Verdict {
	switch healthy := c.Sum(Passing, Warning) > 0; {
	case healthy && c.Sum(Failing, Warning, Unconfirmed) > 0:
		return Degraded
	case healthy:
		return Healthy
	case c.Sum(Failing, Concealed) > 0:
		return Down
	case c[Unconfirmed] > 0:
		return Silent
	case c[Deploying] > 0:
		return Changing
	case c[Drained] > 0:
		return Withdrawn
	}
	return Empty
}

// LostTags returns tags that a failing or unconfirmed instance has, and that no healthy one has
// together, given the condition and the tags of each instance. It returns a single tag if that is
// lost by itself, and nil if every lookup by tags still finds a healthy instance.
func LostTags(instances iter.Seq2[Condition, []string]) []string {
	var wanted, served [][]string
	for condition, tags := range instances {
		switch {
		case len(tags) == 0:
		case condition == Failing, condition == Unconfirmed:
			wanted = append(wanted, tags)
		case condition == Passing, condition == Warning:
			served = append(served, tags)
		}
	}
	isLost := func(tags ...string) bool {
		return !slices.ContainsFunc(served, func(has []string) bool {
			return !slices.ContainsFunc(tags, func(tag string) bool { return !slices.Contains(has, tag) })
		})
	}
	for _, tags := range wanted {
		if !isLost(tags...) {
			continue
		}
		if k := slices.IndexFunc(tags, func(tag string) bool { return isLost(tag) }); k >= 0 {
			return tags[k : k+1]
		}
		return tags
	}
	return nil
}

// expecting is like Verdict, for a service whose policy has the given MinHealthy. The instances are
// those that c counts, as for [LostTags].
func (c *Count) expecting(minHealthy uint32, instances iter.Seq2[Condition, []string]) Verdict {
	switch v := c.Verdict(); {
	case minHealthy == 0, v == Silent, v == Withdrawn:
		return v
	case c[Passing] >= int(minHealthy) && (c.Sum(Failing, Unconfirmed) == 0 || LostTags(instances) == nil):
		return Healthy
	case c.Sum(Passing, Warning) > 0:
		return Degraded
	}
	return Down
}

// Of returns the verdict on a service, including its workers.
func Of(v *catalog.ServiceView) Verdict {
	var c Count
	for _, list := range [][]*catalog.InstanceView{v.Instances, v.Workers} {
		for _, i := range list {
			c[ConditionOf(i.Status, i.Override)]++
		}
	}
	return c.expecting(v.Policy.MinHealthy, func(yield func(Condition, []string) bool) {
		for _, i := range v.WithWorkers() {
			if !yield(ConditionOf(i.Status, i.Override), i.Instance.Tags) {
				return
			}
		}
	})
}

// OfRecords is like [Of], for the stored records of one service.
func OfRecords(records []registry.Record, minHealthy uint32) Verdict {
	instances := func(yield func(Condition, []string) bool) {
		for _, r := range records {
			status := registry.Effective(&r.Instance, r.Health, r.Override, r.Suspect)
			if !yield(ConditionOf(status, r.Override), r.Instance.Tags) {
				return
			}
		}
	}
	var c Count
	for condition := range instances {
		c[condition]++
	}
	return c.expecting(minHealthy, instances)
}
