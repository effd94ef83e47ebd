package server

import (
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
)

// A sparedDeletion delays the compaction of a large deletion. Such a revision turns live data into
// history, which makes a compaction due although the store has hardly grown. If the deletion was a
// mistake, that compaction would discard the only copy before anybody could undo it.
type sparedDeletion struct {
	rev  int64
	used int64 // the store's smallest size since rev was first spared
}

// chooseTarget returns the revision up to which "auto" compacts now, or 0. It stops before a large
// deletion until the store has grown by a sixteenth of its limit, or is about to refuse writes.
func (d *sparedDeletion) chooseTarget(kv *mvcc.View, f storeUsage) int64 {
	excess := f.excess()
	if excess == 0 {
		return 0
	}

	target := kv.RevisionReleasing(excess)
	older := kv.BytesReleasedAt(target - 1)
	isLarge := kv.BytesReleasedAt(target)-older > max(f.history/2, 2*f.maxRequest)
	isFull := f.noSpace || (f.quota >= 0 && f.used+f.maxRequest > machine.ClearsAt(f.quota))
	if !isLarge || isFull {
		return target
	}

	if d.rev != target || f.used < d.used {
		d.rev, d.used = target, f.used
	}
	limit := f.quota
	if f.lacksMemory() {
		limit = f.capacity
	}

	switch {
	case f.used-d.used > limit/16:
		return target
	case older > 0:
		return target - 1
	}
	return 0
}
