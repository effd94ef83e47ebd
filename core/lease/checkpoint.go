package lease

import (
	"container/heap"
	"time"
)

// A leader change restarts the TTL of every lease. That would greatly extend a long lease, so the
// leader periodically records the lease's remaining time in a checkpoint. The checkpoint must be
// cleared before the lease is renewed; see ErrCheckpointed.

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
		if c = l.leases[d.id]; c.checkpointAt == 0 {
			continue // it was hurried, and has been renewed
		}
		left := c.deadline - now // if not positive, the lease is about to expire
		remaining := int64((left + time.Second - 1) / time.Second)
		if left <= 0 || (remaining >= c.ttl && !c.hurried) || c.suspect || c.expiring || c.checkpointing {
			continue
		}
		c.checkpointing = true
		l.leases[d.id] = c
		out = append(out, Lease{ID: d.id, TTL: c.ttl, Remaining: min(remaining, c.ttl)})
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
	if c.checkpointAt = l.nextCheckpoint(c, now); c.checkpointAt != 0 {
		heap.Push(&l.checks, heapItem{at: c.checkpointAt, id: id})
	}
	l.leases[id] = c
}

// nextCheckpoint returns the time of the lease's next checkpoint, or 0 if its TTL is too short to
// be worth a log entry.
func (l *Lessor) nextCheckpoint(c leaseState, now time.Duration) time.Duration {
	every := l.cfg.CheckpointInterval
	if every < 0 || (seconds(c.ttl) <= every && !c.timer && !c.hurried) {
		return 0
	}
	if c.timer {
		every = min(every, l.timerInterval(c))
	}
	if c.hurried {
		every = min(every, l.hurriedInterval(c, now))
	}
	return now + every
}
