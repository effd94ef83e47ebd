// Package explain tells what happened to a key, a lock or a service, and why.
//
// The store's history says what changed. The registry's records say why. The members' journals say who did it, when, and whether a
// deletion was a client's or a lease's. [Key], [Lock] and [Service] join the three into a [Timeline]. Where one source ends, the
// timeline says so and claims no cause.
//
// The package does no I/O of its own. The caller checks that the subject's keys may be read; [Source.Readable] is asked about all others.
package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/inspect/phrase"
	"github.com/musterhq/muster/internal/interval"
)

// Source is what an explanation is made from.
type Source struct {
	Store *mvcc.View
	At    *mvcc.Moment // the timeline ends here
	Limit int          // how many revisions it shows
	// Readable reports whether the reader may read a whole range.
	Readable func(interval.Range) bool
	// Recall asks the members' journals about revisions. It is called once.
	Recall func(revs []int64) *Memory
}

// Timeline is an explanation.
type Timeline struct {
	Summary []Finding       `json:"summary"`
	Events  []Event         `json:"events"` // oldest first
	Bounds  []phrase.Phrase `json:"bounds"` // what limits the view
}

// Finding is a state, and the event that led to it.
type Finding struct {
	phrase.Phrase
	Cause *Event `json:"cause,omitempty"`
}

// Event is something that happened.
type Event struct {
	phrase.Phrase
	Rev   int64           `json:"rev,omitempty"`
	Time  time.Time       `json:"time,omitzero"`
	Level string          `json:"level"`
	By    *Writer         `json:"by,omitempty"`
	Notes []phrase.Phrase `json:"notes"`
}

// The levels of events.
const (
	info = "info"
	good = "good"
	warn = "warn"
	bad  = "bad"
)

func (e *Event) note(kind string, args ...any) { e.Notes = append(e.Notes, phrase.New(kind, args...)) }

// LeaseID writes a lease's id as `muster ctl lease` does, and "" for no lease.
func LeaseID(id int64) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(id))
}

// story is a Timeline in the making.
type story struct {
	Source
	Timeline
	window
	memory    *Memory
	forgotten int64 // the newest revision of an event that no journal has
}

func newStory(src Source) *story {
	return &story{
		Source: src, window: window{floor: max(src.Store.CompactRev(), 1), size: src.Limit},
		Timeline: Timeline{Summary: []Finding{}, Events: []Event{}, Bounds: []phrase.Phrase{}},
	}
}

// moment returns the store as of a revision from the window's floor on.
func (s *story) moment(rev int64) *mvcc.Moment {
	m, err := s.Store.At(rev)
	if err != nil {
		panic("explain: a revision outside the window: " + err.Error())
	}
	return m
}

// recall asks the journals about the window's changes, and about further revisions.
func (s *story) recall(revs ...int64) {
	for _, c := range s.changes {
		revs = append(revs, c.rev(), c.old.ModRevision(), c.old.CreateRevision())
	}
	s.memory = s.Recall(revs)
}

func (s *story) event(rev int64, level, kind string, args ...any) Event {
	w, known := s.memory.Writes[rev]
	if !known {
		s.forgotten = max(s.forgotten, rev)
	}
	return Event{Phrase: phrase.New(kind, args...), Rev: rev, Time: w.Time, Level: level, By: s.memory.Writer(rev), Notes: []phrase.Phrase{}}
}

func (s *story) find(cause *Event, kind string, args ...any) {
	s.Summary = append(s.Summary, Finding{phrase.New(kind, args...), cause})
}

func (s *story) bound(kind string, args ...any) {
	s.Bounds = append(s.Bounds, phrase.New(kind, args...))
}

// how tells what kind of command made a change.
func (s *story) how(c change) journal.How {
	how := s.memory.Writes[c.rev()].How
	if how == journal.Unknown && c.deleted() && c.old != nil && c.old.Lease() == 0 {
		return journal.Delete
	}
	return how
}

// expiry is the event for a key whose lease ran out. It notes if the member through which the key was written was away then.
func (s *story) expiry(c change, kind string, args ...any) Event {
	const reconnect = 2 * time.Second // a member that is just back has not passed on a renewal yet
	e := s.event(c.rev(), bad, kind, args...)
	member := s.memory.Writes[c.old.ModRevision()].Member
	if slices.ContainsFunc(s.memory.Absences, func(a journal.Absence) bool {
		return a.Member == member && a.From.Before(e.Time) && e.Time.Before(a.To.Add(reconnect))
	}) {
		e.note("note.member_away", "member", s.memory.Name(member))
	}
	return e
}

// finish adds the absences and the bounds.
func (s *story) finish() Timeline {
	const maxEvents = 2000 // one revision can change any number of keys
	if over := len(s.Events) - maxEvents; over > 0 {
		s.floor, s.cut, s.Events = s.Events[over].Rev-1, true, s.Events[over:]
	}
	s.addAbsences()
	if s.cut {
		s.bound("bound.limit", "rev", s.floor)
	} else if s.Store.CompactRev() > 1 {
		s.bound("bound.compacted", "rev", s.Store.CompactRev())
	}
	if s.forgotten != 0 {
		s.bound("bound.journal", "rev", s.forgotten)
	}
	s.Bounds = append(s.Bounds, s.memory.Missing...)
	return s.Timeline
}

// addAbsences puts each absence before the first event that happened during it. The others have no bearing on the subject.
func (s *story) addAbsences() {
	for _, a := range s.memory.Absences {
		i := slices.IndexFunc(s.Events, func(e Event) bool { return e.Rev != 0 && e.Time.After(a.From) && e.Time.Before(a.To.Add(time.Second)) })
		if i >= 0 {
			away := phrase.New("member.away", "member", s.memory.Name(a.Member), "duration", cmp.Or(a.To.Sub(a.From).Round(time.Second), time.Second))
			s.Events = slices.Insert(s.Events, i, Event{Phrase: away, Time: a.From.UTC(), Level: warn, Notes: []phrase.Phrase{}})
		}
	}
}
