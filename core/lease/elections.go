package lease

import "time"

// Each leader starts a lease's TTL again, so leaders that follow each other quickly would keep a dead
// client's lease alive for ever. A lease is therefore hurried if the last term was too short for it to
// expire. Until it is renewed, its remaining time is recorded after at most a second, and then at
// doubling intervals. A recorded time gets no further extension.
//
// A checkpoint has whole seconds, and a term may be shorter. So a new leader also counts up to one second
// since it applied the last checkpoint. Nobody has renewed a recorded lease in that time, because a
// renewal clears the record.

// elections is what a member has seen of recent terms, as a leader or as a follower.
type elections struct {
	seen     bool
	began    time.Duration // when this member learned of the current leader
	lastTerm time.Duration // for how long it knew the leader before, or 0 if it knew none
	recorded time.Duration // when it last applied a checkpoint, or later
	credit   time.Duration // the time between that and its promotion, up to a second
}

// NoteLeader records that this member has learned of a new leader, which may be itself.
func (l *Lessor) NoteLeader(now time.Duration) {
	e := &l.elections
	if e.seen {
		e.lastTerm = max(now-e.began, 1)
	} else {
		e.recorded = now
	}
	e.seen, e.began = true, now
}

// NoteCheckpoint records that a remaining time may have been recorded as late as now. Every member must
// call it for the checkpoints that it applies or restores, before it calls Promote.
func (l *Lessor) NoteCheckpoint(now time.Duration) { l.elections.recorded = now }

// mustHurry reports whether the last leader may have had no time to expire a lease. Besides the TTL, it
// needed the extension, and the term includes the time until its successor was elected.
func (l *Lessor) mustHurry(le Lease) bool {
	last := l.elections.lastTerm
	return last != 0 && last < min(seconds(le.TTL)+3*l.extend, l.cfg.CheckpointInterval)
}

// hurriedInterval returns the time until the next checkpoint of a hurried lease.
func (l *Lessor) hurriedInterval(c leaseState, now time.Duration) time.Duration {
	if c.checkpointAt == 0 {
		return max(time.Second-l.elections.credit, 1)
	}
	return max(time.Second, now-l.elections.began)
}
