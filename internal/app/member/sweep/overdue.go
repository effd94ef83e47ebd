package sweep

import (
	"context"
	"maps"
	"time"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
)

// A member cannot watch the connection of a host that is behind a proxy, or that has died with its
// member. The leader therefore also marks a host as suspect when the renewal of its lease is overdue.

// maxAnswerDelay is how soon the other members must answer to count as keeping up.
const maxAnswerDelay = time.Second

// overdueAfter returns the silence after which a renewal is overdue. An agent renews after a third of
// the TTL, and may need three seconds to connect to another member first.
func overdueAfter(ttl time.Duration) time.Duration { return max(ttl/2, ttl/3+3*time.Second) }

// excuses holds the times before which the hosts' silence does not count.
type excuses struct {
	lastRound time.Time
	// trouble is when a member last failed, stalled or had a crowd.
	trouble time.Time
	// marked is when each lease was last seen with a mark. A host that has just reconnected may not have
	// renewed its lease yet.
	marked map[int64]time.Time
}

// renewals holds the state of the hosts' leases that were not renewed recently, by ID.
type renewals map[int64]lease.Renewal

// lateRenewals asks the member about the leases of all recorded hosts.
func (s *Sweeper) lateRenewals(ctx context.Context) (renewals, error) {
	ids := make([]int64, 0, len(s.state.hosts.records))
	for _, h := range s.state.hosts.records {
		if h.Lost.IsZero() {
			ids = append(ids, h.Lease)
		}
	}
	if len(ids) == 0 {
		return renewals{}, nil
	}
	return s.node.LateRenewals(ctx, ids)
}

// markOverdue marks the hosts whose renewals are overdue, and deletes such marks after a renewal.
func (s *Sweeper) markOverdue(ctx context.Context, v *machine.View, late renewals, now time.Time) error {
	e := &s.state.excuses
	if now.Sub(e.lastRound) > maxRound {
		e.trouble = now
	}
	e.lastRound = now
	maps.DeleteFunc(e.marked, func(id int64, _ time.Time) bool {
		_, isLate := late[id]
		return !isLate
	})

	var renewed []keyChange
	for id, r := range marksIn(v) {
		if _, isLate := late[id]; isLate {
			e.marked[id] = now
		} else if mark := suspicion.Decode(r.Value()); mark.Overdue && s.isRenewed(ctx, id) {
			renewed = append(renewed, keyChange{key: string(r.Key()), rev: r.ModRevision()})
		}
	}
	if err := s.commitAll(ctx, renewed); err != nil {
		return err
	}

	marks := s.overdueMarks(v, late, now)
	if len(marks) == 0 {
		return nil
	}
	if !s.membersKeepUp(ctx, v) {
		e.trouble = now
		return nil
	}
	s.log.Info("marking the instances of hosts with overdue renewals as suspect", "hosts", len(marks))
	return Mark(ctx, s.node, s.journal, marks)
}

// isRenewed reports whether a lease was renewed recently or has ended. No host record need name it.
func (s *Sweeper) isRenewed(ctx context.Context, id int64) bool {
	late, err := s.node.LateRenewals(ctx, []int64{id})
	return err == nil && len(late) == 0
}

// overdueMarks returns the marks to write, by lease.
func (s *Sweeper) overdueMarks(v *machine.View, late renewals, now time.Time) map[int64]suspicion.Mark {
	if len(late) == 0 {
		return nil
	}
	e := &s.state.excuses
	calm := now.Sub(e.trouble)
	for _, absence := range s.journal.Absences() {
		calm = min(calm, time.Since(absence.From).Abs())
	}

	marks := map[int64]suspicion.Mark{}
	for _, h := range s.state.hosts.records {
		r, isLate := late[h.Lease]
		if !isLate || !h.EarlyDetection || r.Remaining == 0 || len(marks) == maxChanges {
			continue
		}
		// An agent that stops in an orderly way writes its record.
		silence := min(r.TTL-r.Remaining, now.Sub(h.read))
		if min(silence, calm, now.Sub(e.marked[h.Lease])) >= overdueAfter(r.TTL) && HoldsInstances(v, h.Lease) {
			marks[h.Lease] = suspicion.Mark{Early: true, Overdue: true, Heard: now.Add(-silence).UTC()}
		}
	}
	return marks
}

// membersKeepUp reports whether the members that are in contact answer promptly. Otherwise a renewal
// may be waiting at one of them.
func (s *Sweeper) membersKeepUp(ctx context.Context, v *machine.View) bool {
	absent := map[uint64]bool{s.node.ID(): true}
	for _, absence := range s.journal.Absences() {
		absent[absence.Member] = absent[absence.Member] || time.Since(absence.To) < maxAnswerDelay
	}

	ctx, cancel := context.WithTimeout(ctx, maxAnswerDelay)
	defer cancel()
	for _, other := range v.Members {
		if absent[other.ID] {
			continue
		}
		if answer, _ := s.node.Query(ctx, other.ID, []byte(PresenceQuery)); string(answer) == AskLater {
			return false
		}
	}
	return ctx.Err() == nil && s.node.ReadBarrier(ctx) == nil
}
