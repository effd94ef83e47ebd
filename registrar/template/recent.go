package template

import (
	"slices"
	"time"
)

// Instances that fail for one reason never fail at the same instant, so the file loses them one by
// one. The state remembers these instances, and retain brings them back if the last one fails too.
const (
	// failureGap is the longest pause between two failures that belong to one incident. It is three
	// default check intervals, and the default TTL of a lease.
	failureGap = 30 * time.Second
	// maxIncident bounds the memory of a service whose instances never stop changing.
	maxIncident = 5 * time.Minute
)

// A droppedInstance is an instance that the file has recently stopped listing.
type droppedInstance struct {
	Instance instance  `json:"instance"`
	At       time.Time `json:"at"`
	// Rev is the revision of the last rendering that listed the instance.
	Rev int64 `json:"rev"`
}

// recentlyDropped returns the instances that a query has lost in the current incident, oldest first.
func (p *pass) recentlyDropped(key string) []droppedInstance {
	dropped := p.w.state.Dropped[key]
	if len(dropped) == 0 || p.now.Sub(dropped[len(dropped)-1].At) > failureGap || otherHistory(p.w.state.History, p.snap.History()) {
		return nil
	}
	return slices.DeleteFunc(slices.Clone(dropped), func(d droppedInstance) bool { return p.now.Sub(d.At) > maxIncident })
}

// noteDropped remembers the instances that a query no longer lists, unless they must leave.
func (p *pass) noteDropped(key string, list []instance, mustLeave func(instance) bool) {
	dropped := p.recentlyDropped(key)
	type identity struct{ dc, id string }
	listed := make(map[identity]bool, len(list))
	for _, i := range list {
		listed[identity{i.DC, i.Instance}] = true
	}
	for _, old := range p.w.state.Lists[key] {
		if !listed[identity{old.DC, old.Instance}] {
			dropped = append(dropped, droppedInstance{old, p.now, p.w.state.Rev})
		}
	}
	dropped = slices.DeleteFunc(dropped, func(d droppedInstance) bool {
		return listed[identity{d.Instance.DC, d.Instance.Instance}] || mustLeave(d.Instance)
	})
	if len(dropped) > 0 {
		p.dropped[key] = dropped
	}
}
