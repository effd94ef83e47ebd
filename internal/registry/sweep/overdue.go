package sweep

import (
	"maps"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
)

// A member cannot watch the connection of a host that is behind a proxy, or that has died with its
// member. The leader therefore also marks a host as suspect when the renewal of its lease is overdue.
// It does the same for a directly connected registrar that no member hears.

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

// follow begins a round. It returns the deletions of the overdue marks whose leases are not in late.
func (e *excuses) follow(v *machine.View, late renewals, now time.Time) map[int64]keyChange {
	if now.Sub(e.lastRound) > maxRound {
		e.trouble = now
	}
	e.lastRound = now
	maps.DeleteFunc(e.marked, func(id int64, _ time.Time) bool {
		_, isLate := late[id]
		return !isLate
	})

	renewed := map[int64]keyChange{}
	for id, r := range marksIn(v) {
		if _, isLate := late[id]; isLate {
			e.marked[id] = now
		} else if suspicion.Decode(r.Value()).Overdue {
			renewed[id] = keyChange{key: string(r.Key()), rev: r.ModRevision()}
		}
	}
	return renewed
}

// overdueMarks returns the marks to write, by lease, for the recorded hosts and for the given registrars.
func (s *state) overdueMarks(
	v *machine.View, late renewals, sidecars []int64, absences []journal.Absence, now time.Time,
) map[int64]suspicion.Mark {
	if len(late) == 0 {
		return nil
	}
	e := &s.excuses
	calm := now.Sub(e.trouble)
	for _, absence := range absences {
		calm = min(calm, now.Sub(absence.From).Abs())
	}

	marks := map[int64]suspicion.Mark{}
	consider := func(id int64, lastSign time.Time) {
		r, isLate := late[id]
		if !isLate || r.Remaining == 0 || len(marks) == maxChanges {
			return
		}
		silence := min(r.TTL-r.Remaining, now.Sub(lastSign))
		if min(silence, calm, now.Sub(e.marked[id])) >= overdueAfter(r.TTL) && HoldsInstances(v, id) {
			marks[id] = suspicion.Mark{Early: true, Overdue: true, Heard: now.Add(-silence).UTC()}
		}
	}
	for _, h := range s.hosts.records {
		if h.EarlyDetection {
			consider(h.Lease, h.read) // an agent that stops in an orderly way writes its record
		}
	}
	for _, id := range sidecars {
		consider(id, time.Time{})
	}
	return marks
}
