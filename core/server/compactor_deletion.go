package server

import "github.com/musterhq/muster/core/machine"

// A deletionGrace delays a compaction that deletions have made due. They turn live data into history
// while the store hardly grows. If they were a mistake, that compaction would discard the only copy
// before anybody could undo them.
type deletionGrace struct {
	before storeUsage // when no compaction was last due
	dueAt  int64      // the store's size when one became due, or 0
}

// excess is like f.excess, but returns 0 after deletions. That lasts until the store has grown by as
// much as was deleted or by a sixteenth of its limit, or is about to refuse writes.
func (g *deletionGrace) excess(f storeUsage) int64 {
	excess := f.excess()
	if excess == 0 {
		*g = deletionGrace{before: f}
		return 0
	}
	if g.dueAt == 0 {
		g.dueAt = f.used
	}

	limit := f.quota
	if f.lacksMemory() {
		limit = f.capacity
	}
	deleted := (g.before.used - g.before.history) - (f.used - f.history)
	hasGrown := f.used-g.before.used >= deleted || f.used-g.dueAt > limit/16
	isFull := f.noSpace || (f.quota >= 0 && f.used+f.maxRequest > machine.ClearsAt(f.quota))
	if deleted <= 0 || hasGrown || isFull {
		return excess
	}
	return 0
}
