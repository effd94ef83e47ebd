package catalog

import (
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// This file keeps a mistyped check from emptying a service. The registrars decide which checks are
// mistyped; see registry.Health.

// failsByMistake reports whether only mistyped checks keep the instance out of traffic. A starting
// instance counts, because a deployment may replace every instance along with its check.
func (v *InstanceView) failsByMistake() bool {
	if !v.Health.FailsByMistake() || v.Instance.Worker {
		return false
	}
	return v.Status == registry.StatusCritical || (v.Status == registry.StatusStarting && !v.Suspect)
}

// isTolerated reports whether an instance that is not healthy may get traffic.
func (s *ServiceView) isTolerated(i *InstanceView) bool {
	byThreshold := s.Policy.ProtectThreshold > 0 && i.Status == registry.StatusCritical && !i.Instance.Worker
	return s.Protected && (byThreshold || i.failsByMistake())
}

// needsMistyped reports whether some instances fail by mistake, and nothing else in this data centre
// can take the traffic.
func (c *selection) needsMistyped() bool {
	takesTraffic := func(i *InstanceView) bool { return c.serves(i) && i.contact.reach != unreachable }
	return c.service.Policy.ExternalName == "" &&
		slices.ContainsFunc(c.candidates, (*InstanceView).failsByMistake) &&
		!slices.ContainsFunc(c.candidates, takesTraffic)
}

// MistypedChecks returns the sorted IDs of the checks that seem to be mistyped, and are all that
// keeps some instance from being healthy.
func (s *ServiceView) MistypedChecks() []string {
	var ids []string
	for _, i := range s.Instances {
		if i.failsByMistake() {
			ids = append(ids, i.Health.Mistyped...)
		}
	}
	slices.Sort(ids)
	return slices.Compact(ids)
}
