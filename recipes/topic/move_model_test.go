package topic_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/recipes/topic"
)

// steered is the model of a cursor that is moved, and of its subscriber. Positions are the numbers
// of the last message passed.
type steered struct {
	*rig
	history *modeltest.History

	last, trimmed int64
	stored        int64 // the cursor
	storedGap     bool  // a subscriber that starts is due a gap
	floor         int64 // where the last move has put the cursor
	seeks         int
	sought        int64 // the last message at the time of the last seek
	limit         int64 // the publishers' limit on the count, or 0
	retained      int64 // the last message before the retained ones
	deliveries    []pastDelivery

	next   func() (topic.Message, error, bool) // nil while the subscriber is stopped
	stop   func()
	at     int64
	dueGap bool
}

type pastDelivery struct {
	topic.Message
	seeks int
}

func (s *steered) receive() error {
	if s.next == nil {
		s.at, s.dueGap = s.stored, s.storedGap
	}
	if s.at == s.last && !s.dueGap {
		return nil
	}
	if s.next == nil {
		ctx, cancel := context.WithTimeout(s.Context(), time.Hour)
		next, stop := iter.Pull2(s.mine.Subscribe(ctx, topic.FromCursor("c")))
		s.next, s.stop = next, func() { stop(); cancel() }
	}

	m, err, _ := s.next()
	s.history.Logf("the subscriber receives %d, missed %d", m.Seq, m.Missed)
	if !s.dueGap {
		s.at++
	}
	if err != nil || m.Seq != s.at || (m.Missed > 0) != s.dueGap {
		return errors.Join(err, fmt.Errorf("want %d, as a gap: %t", s.at, s.dueGap))
	}
	s.dueGap, s.deliveries = false, append(s.deliveries, pastDelivery{m, s.seeks})
	return nil
}

// save saves one of the last deliveries, which may be from before any number of moves. Unless
// follows is set, it is saved as if a subscription without the cursor had delivered it.
func (s *steered) save(age int, follows bool) error {
	if age >= len(s.deliveries) {
		return nil
	}
	d := s.deliveries[len(s.deliveries)-1-age]
	isCurrent := d.seeks == s.seeks
	if !follows {
		d.Epoch, isCurrent = 0, d.Seq > s.sought
	}
	if !follows && d.Missed != 0 {
		return nil // a gap has no revision of its own
	}
	if isCurrent && d.Seq >= s.floor {
		if s.next != nil && d.Seq > s.at {
			return nil // the model's subscriber is never behind its cursor
		}
		if d.Seq < s.trimmed {
			return nil // nor does it set the cursor back behind a trim that has not moved it
		}
		s.stored, s.storedGap = d.Seq, false
	}
	s.history.Logf("%d is saved, from %d seeks ago", d.Seq, s.seeks-d.seeks)
	return s.mine.Save(s.Context(), "c", d.Message)
}

func (s *steered) skip(seq int64) error {
	s.history.Logf("skip %d", seq)
	move, err := s.other.Skip(s.Context(), "c", seq)
	isNext := seq == s.stored+1 && seq <= s.last
	if move.Moved != isNext || errors.Is(err, topic.ErrPosition) != (seq > s.stored && !isNext) {
		return errors.Join(err, fmt.Errorf("got %+v at %d", move, s.stored))
	}
	if isNext {
		s.stored, s.floor, s.at = seq, seq, max(s.at, seq)
	}
	return nil
}

func (s *steered) seek(seq int64) error {
	s.history.Logf("seek %d", seq)
	to := max(min(seq-1, s.last), s.retained)
	s.stored, s.floor, s.at, s.storedGap, s.dueGap = to, to, to, false, false
	s.seeks, s.sought = s.seeks+1, s.last
	_, err := s.other.Seek(s.Context(), "c", seq)
	return err
}

func (s *steered) trimTo(keep int64) error {
	s.history.Logf("trim to %d messages", keep)
	s.trimmed = max(s.trimmed, s.last-keep)
	s.retained = max(s.retained, s.trimmed)
	if s.stored < s.trimmed {
		s.stored, s.floor, s.storedGap = s.trimmed, s.trimmed, true
	}
	if s.at < s.trimmed {
		s.at, s.dueGap = s.trimmed, true
	}
	_, err := s.other.Trim(s.Context(), keep)
	return err
}

func (s *steered) step(step modeltest.Step) error {
	switch n := int64(step[1]); step[0] % 16 {
	case 0, 1, 2:
		s.last = s.publish("abc"[:1+n%3]).Seq
		if s.limit > 0 {
			s.retained = max(s.retained, s.last-s.limit)
		}
		s.history.Logf("publish up to %d", s.last)
	case 3, 4, 5, 6, 7:
		return s.receive()
	case 8, 9, 10:
		return s.save(int(n%4), n%3 != 0)
	case 11:
		return s.skip(max(s.stored+n%3, 1))
	case 12:
		if n%4 == 0 {
			return s.seek(topic.End)
		}
		return s.seek(1 + n%(s.last+1))
	case 13:
		return s.trimTo(n % 8)
	case 14:
		s.history.Logf("the subscriber stops")
		s.stop()
		s.next = nil
	case 15:
		if s.limit > 0 {
			break // only the history has what the limit has trimmed
		}
		s.history.Logf("the history is compacted")
		s.compact()
	}
	return nil
}

func playMoves(t *testing.T, h *modeltest.History, limit int64) (err error) {
	synctest.Test(t, func(t *testing.T) {
		m := openMember(t, false)
		store, subscriber := m.Client(t), m.Client(t)
		other := topic.New(store, "t", topic.WithMaxCount(limit))
		r := &rig{T: t, store: store, mine: topic.New(subscriber, "t"), other: other}
		r.expect(topic.FromCursor("c"), "")
		s := &steered{rig: r, history: h, limit: limit, last: r.publish("a").Seq, stop: func() {}}
		defer func() { s.stop() }()

		for step, ok := h.Next(); ok && err == nil; step, ok = h.Next() {
			err = s.step(step)
			pass(time.Second)
			if got := int64(s.saved()); err == nil && got != s.stored {
				err = fmt.Errorf("the cursor is at %d, want %d", got, s.stored)
			}
		}
	})
	return err
}

func TestMovesAndTrimsMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 100, Runs: 20}, func(t *testing.T, h *modeltest.History) error {
		return playMoves(t, h, 0)
	})
}

func TestMovesUnderALimitMatchTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 100, Runs: 20}, func(t *testing.T, h *modeltest.History) error {
		return playMoves(t, h, 3)
	})
}
