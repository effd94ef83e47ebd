// Package explain reconstructs the history of a key, a lock or a service, with its causes.
//
// It has three sources. The store's history shows the changes. The registry's records give the
// reasons for them. The members' journals give the author and time of each change, and whether a
// client or a lease caused a deletion. [Key], [Lock] and [Service] combine them into a [Timeline].
// If a source is incomplete, the timeline reports the gap and does not guess a cause.
//
// The package does no I/O. The key, lock or service being explained is called the subject. The
// caller must check read access to the subject's keys; [Source.Readable] is called for all others.
package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
	"github.com/musterhq/muster/core/journal"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
)

// A Source is the input of an explanation.
type Source struct {
	Store *mvcc.View
	At    *mvcc.Moment // the state at which the timeline ends
	Limit int          // maximum number of revisions in the timeline
	// Readable reports whether the user may read a whole key range.
	Readable func(interval.Range) bool
	// ReadableParts returns the parts of a key range that the user may read. Only Key calls it.
	ReadableParts func(interval.Range) []interval.Range
	// Recall looks up revisions in the members' journals. It is called once.
	Recall func(revs []int64) *Memory
	// Catalog is the member's catalog, which provides the replicas of other data centres and the
	// holders of aliases. It is nil if it is not loaded, or if At is in the past. It holds data that
	// the user may not read.
	Catalog *catalog.Snapshot
	Zone    string // the DNS zone, or "" for the default
}

// A Timeline is a summary of the subject's state and the events that led to it.
type Timeline struct {
	Summary []Finding       `json:"summary"`
	Events  []Event         `json:"events"` // oldest first
	Bounds  []phrase.Phrase `json:"bounds"` // gaps in the timeline
}

// A Finding describes a state, together with the event that led to that state.
type Finding struct {
	phrase.Phrase
	Cause *Event `json:"cause,omitempty"`
}

// An Event is one entry of a timeline.
type Event struct {
	phrase.Phrase
	Rev   int64           `json:"rev,omitempty"`
	Time  time.Time       `json:"time,omitzero"`
	Level string          `json:"level"`
	By    *Writer         `json:"by,omitempty"`
	Notes []phrase.Phrase `json:"notes"`
	// Diff shows how a value changed. DiffTruncated is set if it omits some or all of the change.
	Diff          []valuediff.Line `json:"diff,omitempty"`
	DiffTruncated bool             `json:"diff_truncated,omitempty"`

	comparison *comparison
}

// The levels of events.
const (
	info = "info"
	good = "good"
	warn = "warn"
	bad  = "bad"
)

func (e *Event) note(kind string, args ...any) { e.Notes = append(e.Notes, phrase.New(kind, args...)) }

// LeaseID formats a lease ID as "muster ctl lease" does. It returns "" for 0.
func LeaseID(id int64) string {
	if id == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", uint64(id))
}

// A builder builds a Timeline.
type builder struct {
	Source
	Timeline
	window
	memory          *Memory
	lastUnjournaled int64 // the newest revision among the events that no journal has recorded
}

func newBuilder(src Source) *builder {
	return &builder{
		Source: src, floor: max(src.Store.CompactRev(), 1), size: src.Limit,
		Summary: []Finding{}, Events: []Event{}, Bounds: []phrase.Phrase{},
	}
}

// moment returns the state of the store at rev. The revision must not be below s.floor, where the
// timeline begins.
func (s *builder) moment(rev int64) *mvcc.Moment {
	m, err := s.Store.At(rev)
	if err != nil {
		panic("explain: a revision outside the window: " + err.Error())
	}
	return m
}

// readJournals looks up revisions in the members' journals. It looks up the revisions of the
// collected changes as well as the revisions passed as arguments.
func (s *builder) readJournals(revs ...int64) {
	for _, c := range s.changes {
		revs = append(revs, c.rev(), c.old.ModRevision(), c.old.CreateRevision())
	}
	s.memory = s.Recall(revs)
}

func (s *builder) event(rev int64, level, kind string, args ...any) Event {
	w, known := s.memory.Writes[rev]
	if !known {
		s.lastUnjournaled = max(s.lastUnjournaled, rev)
	}
	return Event{Phrase: phrase.New(kind, args...), Rev: rev, Time: w.Time, Level: level, By: s.memory.Writer(rev), Notes: []phrase.Phrase{}}
}

func (s *builder) addFinding(cause *Event, kind string, args ...any) {
	s.Summary = append(s.Summary, Finding{phrase.New(kind, args...), cause})
}

func (s *builder) addBound(kind string, args ...any) {
	s.Bounds = append(s.Bounds, phrase.New(kind, args...))
}

// The method how returns the kind of command that made the change c.
func (s *builder) how(c change) journal.How {
	how := s.memory.Writes[c.rev()].How
	if how == journal.Unknown && c.deleted() && c.old != nil && c.old.Lease() == 0 {
		return journal.Delete
	}
	return how
}

// expiry returns the event for a key whose lease expired. It adds a note if the member that served
// the key's last write was unreachable when the lease expired.
func (s *builder) expiry(c change, kind string, args ...any) Event {
	// For this long after a member reconnects, it may not have forwarded any lease renewals yet.
	const reconnect = 2 * time.Second
	e := s.event(c.rev(), bad, kind, args...)
	member := s.memory.Writes[c.old.ModRevision()].Member
	if slices.ContainsFunc(s.memory.Absences, func(a journal.Absence) bool {
		return a.Member == member && a.From.Before(e.Time) && e.Time.Before(a.To.Add(reconnect))
	}) {
		e.note("note.member_away", "member", s.memory.Name(member))
	}
	return e
}

// finish adds the diffs, the member outages and the notes about gaps, and returns the timeline.
func (s *builder) finish() Timeline {
	// The number of events needs its own limit, because one revision can change any number of keys.
	const maxEvents = 2000
	if over := len(s.Events) - maxEvents; over > 0 {
		for over < len(s.Events)-1 && s.Events[over].Rev == 0 { // the bound needs a revision
			over++
		}
		s.floor, s.cut, s.Events = s.Events[over].Rev-1, true, s.Events[over:]
	}
	s.addDiffs()
	s.addAbsences()
	if s.cut {
		s.addBound("bound.limit", "rev", s.floor)
	} else if s.Store.CompactRev() > 1 {
		s.addBound("bound.compacted", "rev", s.Store.CompactRev())
	}
	if s.lastUnjournaled != 0 {
		s.addBound("bound.journal", "rev", s.lastUnjournaled)
	}
	s.Bounds = append(s.Bounds, s.memory.Missing...)
	return s.Timeline
}

// addAbsences adds the outages of members to the timeline. Each outage is inserted before the first
// event that occurred during it. Outages without any event are omitted.
func (s *builder) addAbsences() {
	for _, a := range s.memory.Absences {
		i := slices.IndexFunc(s.Events, func(e Event) bool { return e.Rev != 0 && e.Time.After(a.From) && e.Time.Before(a.To.Add(time.Second)) })
		if i >= 0 {
			away := phrase.New("member.away", "member", s.memory.Name(a.Member), "duration", cmp.Or(a.To.Sub(a.From).Round(time.Second), time.Second))
			s.Events = slices.Insert(s.Events, i, Event{Phrase: away, Time: a.From.UTC(), Level: warn, Notes: []phrase.Phrase{}})
		}
	}
}
