package lease_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/core/lease"
)

// successiveTerms is a member that is elected again and again, and whose leases nobody renews.
type successiveTerms struct {
	*lease.Lessor
	table map[int64]lease.Lease
	now   time.Duration

	timerKey string // if set, it is attached to the first lease

	checkpoints int
	firstExpiry time.Duration
}

func withLeases(count, ttl int64) *successiveTerms {
	s := &successiveTerms{Lessor: lease.NewLessor(lease.Config{}), table: map[int64]lease.Lease{}}
	for id := range count {
		s.table[id+1] = lease.Lease{ID: id + 1, TTL: ttl}
	}
	return s
}

// lead runs one term.
func (s *successiveTerms) lead(length time.Duration) {
	table := lease.NewTable()
	for _, le := range s.table {
		if err := table.Restore(le); err != nil {
			panic(err)
		}
	}
	if s.timerKey != "" {
		table.Attach([]byte(s.timerKey), 1)
	}
	s.NoteLeader(s.now)
	s.Promote(s.now, s.Term()+1, table.Publish, time.Second)
	for end := s.now + length; s.now < end; s.now += 100 * time.Millisecond {
		for _, le := range s.Checkpoints(s.now, 2000) {
			s.table[le.ID] = le
			s.Checkpointed(le.ID, le.Remaining)
			s.NoteCheckpoint(s.now)
			s.checkpoints++
		}
		for _, id := range s.Expired(s.now, 2000) {
			delete(s.table, id)
			s.Revoked(id)
			if s.firstExpiry == 0 {
				s.firstExpiry = s.now
			}
		}
	}
}

func TestLeasesExpireAlthoughEveryTermIsShort(t *testing.T) {
	const ttl = 10 * time.Second
	for _, count := range []int64{1, 3000} {
		for _, term := range []time.Duration{300, 800, 1500, 4000, 10_500} {
			term *= time.Millisecond
			t.Run(fmt.Sprint(count, " leases, terms of ", term), func(t *testing.T) {
				s := withLeases(count, int64(ttl/time.Second))
				for s.now < 6*ttl {
					s.lead(term)
				}
				if len(s.table) > 0 || s.firstExpiry < ttl {
					t.Errorf("%d leases are left, and the first expired after %v", len(s.table), s.firstExpiry)
				}
			})
		}
	}
}

func TestATimerEndsAlthoughEveryTermIsShort(t *testing.T) {
	s := withLeases(1, 8)
	s.timerKey = "mail/marks/time/1"
	for s.now < 12*time.Second {
		s.lead(700 * time.Millisecond)
	}
	if s.firstExpiry < 8*time.Second {
		t.Errorf("the timer of 8 s ended after %v", s.firstExpiry)
	}
}

func TestAnElectionAfterALongTermRecordsNothing(t *testing.T) {
	s := withLeases(10, 60)
	s.NoteLeader(0)
	s.now = 2 * time.Minute
	s.lead(50 * time.Second)
	if s.checkpoints != 0 {
		t.Errorf("got %d checkpoints", s.checkpoints)
	}
}

func TestAHurriedLeaseCostsFewCheckpointsAndNoneOnceItIsRenewed(t *testing.T) {
	s := withLeases(1, 3600)
	s.lead(time.Second)
	s.lead(30 * time.Minute)
	if s.checkpoints > 15 {
		t.Errorf("got %d checkpoints", s.checkpoints)
	}

	s = withLeases(1, 60)
	s.lead(time.Second)
	s.lead(0)
	if _, err := s.Renew(1, s.now); err != nil {
		t.Fatal(err)
	}
	if due := s.Checkpoints(s.now+50*time.Second, 1); len(due) > 0 {
		t.Errorf("a renewed lease is recorded: %v", due)
	}
}
