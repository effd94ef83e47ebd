package problem

import (
	"slices"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// withdrawal returns the drain or maintenance in an override key, or nil if the caller sees none.
func (e *evaluation) withdrawal(key string) *discovery.Override {
	value := e.History.Value(key)
	if value == nil || !e.mayReadKey(key) {
		return nil
	}
	if o, err := discovery.DecodeOverride(discovery.Ref{}, value); err == nil && o.Admin != "" {
		return &o
	}
	return nil
}

func (e *evaluation) plannedAbsence(node string) *discovery.Override {
	return e.withdrawal(discovery.NodeOverrideKey(node))
}

// drainKey returns the override key that withdraws an instance, which may be gone, or "".
func (e *evaluation) drainKey(n catalog.ServiceName, id, node string) string {
	for _, key := range []string{
		discovery.Ref{NS: n.NS, Svc: n.Name, ID: id}.OverrideKey(),
		discovery.NodeOverrideKey(node),
	} {
		if e.withdrawal(key) != nil {
			return key
		}
	}
	return ""
}

// lostSinceDrain reports whether an instance that was meant to take over from a drained one is gone.
func (e *evaluation) lostSinceDrain(n catalog.ServiceName, drainKey string) bool {
	return slices.ContainsFunc(e.History.RemovedSince(n, drainKey), func(in discovery.Instance) bool {
		return e.drainKey(n, in.ID, in.Node) == ""
	})
}

// withdrawnAsPlanned reports whether only drains have left a service without a healthy instance.
func (e *evaluation) withdrawnAsPlanned(n catalog.ServiceName, c *census) bool {
	if c.count[withdrawn] == 0 || e.inOutage(n) {
		return false
	}
	if (c.count.Verdict() == verdict.Down || e.stuck(c)) && !e.hasOnlyStandbysLeft(n, c) {
		return false
	}
	last := &e.latest(c, withdrawn).Instance
	return !e.lostSinceDrain(n, e.drainKey(n, last.ID, last.Node))
}

// hasOnlyStandbysLeft reports whether a service has a minimum, and an instance was drained while it was
// healthy and the undrained ones were not. The replicas of a primary are like that.
func (e *evaluation) hasOnlyStandbysLeft(n catalog.ServiceName, c *census) bool {
	if e.minHealthy(n) == 0 || !c.sees.health || c.count[silent] > 0 {
		return false
	}
	var lastFailure Start
	for _, cond := range []condition{failing, changing} {
		if i := e.latest(c, cond); i != nil {
			lastFailure = lastFailure.later(e.began(i, cond))
		}
	}

	return slices.ContainsFunc(c.in(withdrawn), func(i *catalog.InstanceView) bool {
		drained := e.began(i, withdrawn).Since
		if discovery.Effective(&i.Instance, i.Health, nil, false).Serving() {
			return !drained.Before(lastFailure.Since)
		}
		// Its program may have been stopped just before the drain, or at any time after it.
		shortlyBefore := drained.Add(-OutageAfter)
		return e.began(i, failing).Since.After(shortlyBefore) && lastFailure.Since.Before(shortlyBefore)
	})
}

// vanishedAsPlanned reports whether a service was drained before it vanished.
func (e *evaluation) vanishedAsPlanned(n catalog.ServiceName) bool {
	record := e.vanishedRecord(n)
	if record == nil || record.Outage || e.minHealthy(n) > 0 {
		return false
	}
	key := e.drainKey(n, record.Instance, record.Node)
	return key != "" && !e.lostSinceDrain(n, key)
}
