package lease

import (
	"container/heap"
	"time"
)

// A leader change restarts the TTL of every lease. That would greatly extend a long lease, so the
// leader periodically records the lease's remaining time in a checkpoint. The checkpoint must be
// cleared before the lease is renewed; see ErrCheckpointed.
//
// Frequent elections would keep even a short lease alive for ever. So until a new leader has renewed a
// lease, it also records that lease's remaining time after 1, 2, 4 and so on seconds of its term.

// earlyCheckpointRate is about how many leases a new leader begins to record in each second.
const earlyCheckpointRate = 100

// Checkpoints returns up to max leases whose remaining time is due to be recorded in a checkpoint,
// with their Remaining field set. Each checkpoint is pending until Checkpointed or CheckpointDone
// is called.
func (l *Lessor) Checkpoints(now time.Duration, max int) []Lease {
	var out []Lease
	for len(out) < max && len(l.checks) > 0 && l.checks[0].at <= now {
		d := heap.Pop(&l.checks).(heapItem)
		c, ok := l.leases[d.id]
		if !ok || c.checkpointAt != d.at {
			continue // the heap item is stale: its lease was revoked, and perhaps granted again
		}
		l.scheduleCheckpoint(d.id, c, now)
		c = l.leases[d.id]
		left := c.deadline - now // if not positive, the lease is about to expire
		remaining := int64((left + time.Second - 1) / time.Second)
		if c.checkpointAt == 0 || left <= 0 || remaining > c.ttl || c.suspect || c.expiring || c.checkpointing {
			continue
		}
		c.checkpointing = true
		l.leases[d.id] = c
		out = append(out, Lease{ID: d.id, TTL: c.ttl, Remaining: remaining})
	}
	return out
}

// CheckpointDone records that the proposal to checkpoint the lease has failed.
func (l *Lessor) CheckpointDone(id int64) {
	if c, ok := l.leases[id]; ok {
		c.checkpointing = false
		l.leases[id] = c
	}
}

// scheduleCheckpoint stores the state of a lease, with the time of its next checkpoint.
func (l *Lessor) scheduleCheckpoint(id int64, c leaseState, now time.Duration) {
	if c.checkpointAt = l.nextCheckpoint(id, c, now); c.checkpointAt != 0 {
		heap.Push(&l.checks, heapItem{at: c.checkpointAt, id: id})
	}
	l.leases[id] = c
}

// nextCheckpoint returns the time of the lease's next checkpoint, or 0 if its TTL is too short to
// be worth a log entry.
func (l *Lessor) nextCheckpoint(id int64, c leaseState, now time.Duration) time.Duration {
	switch every := l.cfg.CheckpointInterval; {
	case every < 0:
		return 0
	case c.timer:
		return now + min(every, l.timerInterval(c))
	case !c.renewed && now-l.promoted < every:
		return now + min(every, max(now-l.promoted, l.firstDelay(id)))
	case seconds(c.ttl) > every:
		return now + every
	}
	return 0
}

// firstDelay returns how long a new leader waits before it records a lease. Many leases take turns,
// in another order in each term, so that each is early enough in some of the short terms.
func (l *Lessor) firstDelay(id int64) time.Duration {
	const golden = 0x9E3779B97F4A7C15
	turns := uint64(l.table().Len()/earlyCheckpointRate + 1)
	return seconds(1 + int64((uint64(id)+l.term)*golden>>32%turns))
}
