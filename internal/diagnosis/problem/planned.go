package problem

import (
	"cmp"
	"maps"
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// maxRecordedInstances limits the instances that the record of a drain names.
const maxRecordedInstances = 16

// withdrawal returns the drain or maintenance in an override key, or nil if the caller sees none. An
// agent's drain does not count, because it makes no promise that the host will return.
func (e *evaluation) withdrawal(key string) *registry.Override {
	value := e.History.Value(key)
	if value == nil || !e.mayReadKey(key) {
		return nil
	}
	if o, err := registry.DecodeOverride(registry.Ref{}, value); err == nil && o.Admin != "" && !o.IsAgentDrain() {
		return &o
	}
	return nil
}

func (e *evaluation) plannedAbsence(node string) *registry.Override {
	return e.withdrawal(registry.NodeOverrideKey(node))
}

// A tally holds what the current drains of a service cover.
type tally struct {
	hostrecord.Drain
	written int64 // the last write to Key
	// began is when the last instance was taken out. Extending or doubling its drain does not change it.
	began int64
	// undrainedLeft is set if an undrained instance has left since then. It was meant to take over.
	undrainedLeft bool
}

// drainsOf returns the revisions of each override key that withdraws an instance, which may be gone.
func (e *evaluation) drainsOf(n catalog.ServiceName, id, node string) (drains []Withdrawal) {
	ref := registry.Ref{NS: n.NS, Svc: n.Name, ID: id}
	for _, key := range []string{ref.OverrideKey(), registry.NodeOverrideKey(node)} {
		if e.withdrawal(key) != nil {
			drains = append(drains, e.History.Withdrawal(key))
		}
	}
	return drains
}

// noteLatest adds the drains of one instance.
func (t *tally) noteLatest(drains ...Withdrawal) {
	if len(drains) > 0 {
		first := slices.MinFunc(drains, func(a, b Withdrawal) int { return cmp.Compare(a.Began, b.Began) })
		t.began = max(t.began, first.Began)
	}
	for _, d := range drains {
		if d.Written >= t.written {
			t.Key, t.Created, t.written = d.Key, d.Created, d.Written
		}
	}
}

// begunBefore returns those of an instance's drains under which it left.
func begunBefore(r Removal, drains []Withdrawal) []Withdrawal {
	return slices.DeleteFunc(drains, func(d Withdrawal) bool { return d.Began >= r.Rev })
}

// leftDrained reports whether a host's instances of a service are known to have left under drains
// that still last.
func (e *evaluation) leftDrained(n catalog.ServiceName, node string) (known bool) {
	for _, r := range e.History.Removed(n) {
		if r.Node != node {
			continue
		}
		if len(begunBefore(r, e.drainsOf(n, r.ID, r.Node))) == 0 {
			return false
		}
		known = true
	}
	return known
}

// tallyDrains counts the registered instances that do not fail, and those that have left during
// their drains. Key is empty if nothing is drained. The record may be nil.
func (e *evaluation) tallyDrains(c *census, record *hostrecord.Vanished) (t tally) {
	n := c.name()
	t.Instances = map[string]string{}
	for _, i := range c.in(withdrawn) {
		t.Instances[i.Instance.ID] = i.Instance.Node
		t.noteLatest(e.drainsOf(n, i.Instance.ID, i.Instance.Node)...)
	}
	if record != nil {
		t.noteLatest(e.drainsOf(n, record.Instance, record.Node)...)
	}

	var left int64 // the last removal of an undrained instance
	if c.healthy() == 0 {
		for _, r := range e.History.Removed(n) {
			drains := e.drainsOf(n, r.ID, r.Node)
			if len(drains) == 0 {
				left = max(left, r.Rev)
			}
			if drains = begunBefore(r, drains); len(drains) > 0 {
				t.Instances[r.ID] = r.Node
				t.noteLatest(drains...)
			}
		}
	}

	// Only some services have this record, so it must not overrule what the others are judged by.
	known := t.began
	stored, _ := hostrecord.Decode[hostrecord.Drain](e.History.Value(hostrecord.DrainPrefix + n.String()))
	for _, id := range slices.Sorted(maps.Keys(stored.Instances)) {
		if drains := e.drainsOf(n, id, stored.Instances[id]); len(drains) > 0 && t.Instances[id] == "" {
			t.Instances[id] = stored.Instances[id]
			t.noteLatest(drains...)
		}
	}

	t.Healthy = len(t.Instances) + c.total() - c.count[failing]
	for _, i := range c.WithWorkers() {
		if _, ok := t.Instances[i.Instance.ID]; ok {
			t.Healthy--
		}
	}
	if stored.Instances == nil && stored.Healthy > t.Healthy && e.withdrawal(stored.Key) != nil {
		t.Instances, t.Healthy = nil, stored.Healthy
		t.noteLatest(e.History.Withdrawal(stored.Key))
	}
	t.undrainedLeft = left > cmp.Or(known, t.began)
	return t
}

// onlyDrained reports whether drains alone have left a service without a healthy instance, apart
// from any lost host. The record may be nil.
func (e *evaluation) onlyDrained(c *census, record *hostrecord.Vanished) bool {
	unexplained := slices.DeleteFunc(c.in(changing), followsDrain)
	if c.count.Verdict() == verdict.Down || slices.ContainsFunc(unexplained, e.overdue) {
		return false
	}
	if record != nil && (record.Outage || record.Cause == hostrecord.CauseCrashed ||
		len(e.drainsOf(c.name(), record.Instance, record.Node)) == 0) {
		return false
	}
	t := e.tallyDrains(c, record)
	drained := t.Key != "" || c.count[withdrawn] > 0 || len(unexplained) < c.count[changing]
	return drained && !t.undrainedLeft && t.Healthy >= e.minHealthy(c.name())
}

// followsDrain reports whether an instance is drained along with the targets of an alias check.
func followsDrain(i *catalog.InstanceView) bool {
	return i.Instance.State == registry.StateDraining && i.Instance.FollowsDrain
}

// Drain returns the drain that the leader should record for a service, or nil. The registry must be
// loaded.
func Drain(s *State, n catalog.ServiceName) *hostrecord.Drain {
	e := evaluation{State: s, wholeRegistry: true}
	t := e.tallyDrains(e.census(n), e.ownRecord(n))
	if t.Key == "" || t.undrainedLeft {
		return nil
	}
	if len(t.Instances) > maxRecordedInstances {
		t.Instances = nil
	}
	return &t.Drain
}
