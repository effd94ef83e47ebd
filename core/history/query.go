package history

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/interval"
)

const (
	// maxIncidents limits the incidents of one query. They cannot be read in pages, because the members
	// see different parts of each.
	maxIncidents = 5000
	// maxSkew is how far the time of an event may be ahead of the clock of the member that wrote it.
	maxSkew = time.Hour
)

// A Query selects events. Members send it to each other.
type Query struct {
	Since   time.Time `json:"since,omitzero"`
	Until   time.Time `json:"until,omitzero"`
	Kinds   []Kind    `json:"kinds"`
	Service string    `json:"service,omitempty"`
	Host    string    `json:"host,omitempty"`
	User    string    `json:"user,omitempty"`

	// Unless Root is set, the reader may see only the events whose keys are in one of the ranges.
	Root     bool        `json:"root,omitempty"`
	Readable [][2][]byte `json:"readable,omitempty"`
	// HidePlacement removes the services from the changes of hosts. It also removes the hosts from a
	// change of a service if that has views, and the reader may see none of them.
	HidePlacement bool `json:"hide_placement,omitempty"`

	// The result has the last Limit events before a place, or before the end if that is zero.
	Before Place `json:"before,omitzero"`
	Limit  int   `json:"limit"`
}

// Matches reports whether the query selects e, on any page.
func (q *Query) Matches(e *Event) bool {
	return slices.Contains(q.Kinds, e.Kind) && q.overlaps(e.Time, later(e.Time, e.Until)) &&
		(q.Service == "" || slices.Contains(e.Services, q.Service)) &&
		(q.Host == "" || slices.Contains(e.Hosts, q.Host)) &&
		(q.User == "" || e.User == q.User) &&
		(q.Root || q.mayRead(e))
}

func (q *Query) overlaps(from, to time.Time) bool {
	return !to.Before(q.Since) && (q.Until.IsZero() || !from.After(q.Until))
}

func (q *Query) mayRead(e *Event) bool {
	keys := interval.Point(e.Key)
	if e.Kind == Incident || e.Count > 0 {
		keys = interval.Prefix(e.Key)
	}
	return len(e.Key) > 0 && q.covers(keys)
}

func (q *Query) covers(keys interval.Range) bool {
	return slices.ContainsFunc(q.Readable, func(r [2][]byte) bool { return interval.Of(r[0], r[1]).Covers(keys) })
}

// redact reduces e to what the reader may see, and reports whether the reader gets the event.
func (q *Query) redact(e *Event) bool {
	views, covered := e.Views, e.Covered
	e.Views, e.Covered = nil, false
	view := slices.IndexFunc(views, q.mayView)
	switch {
	case !q.HidePlacement || e.Kind != Change || len(e.Hosts) == 0:
	case !strings.HasPrefix(e.Action, "service "):
		e.Services = nil
	case len(views) > 0 && view < 0:
		e.Hosts = nil
	}
	if q.Root || q.mayRead(e) {
		return !covered
	}

	if view >= 0 {
		v := views[view]
		e.Key, e.Detail, e.Hosts = []byte(v.Keys[0]), v.Detail, v.Hosts
	}
	return view >= 0
}

func (q *Query) mayView(v View) bool {
	isHidden := func(key string) bool {
		if strings.HasSuffix(key, "/") {
			return !q.covers(interval.Prefix([]byte(key)))
		}
		return !q.covers(interval.Point([]byte(key)))
	}
	return len(v.Keys) > 0 && !slices.ContainsFunc(v.Keys, isHidden)
}

func (q *Query) isDue(e *Event) bool {
	return q.Before.Time.IsZero() || e.Place().Compare(q.Before) < 0
}

// A Part is one member's result for a query.
type Part struct {
	Events    []Event `json:"events,omitempty"` // one more than the limit, if there are more
	Incidents []Event `json:"incidents,omitempty"`
	Gaps      []Gap   `json:"gaps,omitempty"`
}

// Read returns this member's part of a query's result. It adds the incidents that the member is
// observing; any other that has not ended was interrupted.
func (l *Log) Read(q Query, observed []Event) (p Part) {
	events := newSearch(q, q.Limit+1)
	q.Before = Place{}
	incidents := newSearch(q, maxIncidents)
	for _, e := range observed {
		incidents.offer(e.bounded())
	}

	l.mu.Lock()
	gaps, source := slices.Clone(l.mu.state.Gaps), l.mu.source
	for _, tallies := range l.mu.tallies {
		for _, e := range tallies {
			events.offer(*e)
		}
	}
	l.mu.Unlock()

	for _, kind := range q.Kinds {
		s := events
		if kind == Incident {
			s = incidents
		}
		for _, e := range slices.Backward(l.queuedEvents(kind)) {
			s.offer(e)
		}
		if source.fs != nil {
			source.kind = kind
			gaps = append(gaps, s.scan(source)...)
		}
	}

	p.Events, p.Incidents = events.result(), incidents.result()
	if len(p.Incidents) == maxIncidents {
		gaps = append(gaps, Gap{Cause: Capped, Kind: Incident, To: p.Incidents[maxIncidents-1].Time})
	}
	p.Gaps = slices.DeleteFunc(gaps, func(g Gap) bool {
		return !q.overlaps(g.From, g.To) || (g.Kind != "" && !slices.Contains(q.Kinds, g.Kind))
	})
	return p
}

// A search collects the newest events that match a query. It must be offered the newest version of an
// event first.
type search struct {
	Query
	found []Event
	floor time.Time // older events cannot be among the newest
	// A line is decoded only if it sorts between first and last, and contains all of names.
	first, last []byte
	names       [][]byte
}

func newSearch(q Query, limit int) *search {
	s := &search{Query: q, floor: q.Since, first: linePrefix(q.Since), last: []byte{0xff}}
	s.Limit = limit
	for _, end := range []time.Time{q.Until, q.Before.Time} {
		if !end.IsZero() {
			s.last = linePrefix(end.Add(time.Second))
		}
	}
	for _, name := range []string{q.Service, q.Host, q.User} {
		if name != "" {
			quoted, _ := json.Marshal(name)
			s.names = append(s.names, quoted)
		}
	}
	if !q.Root {
		s.names = append(s.names, []byte(`"key":`))
	}
	return s
}

const lineStart = `{"time":"`

func linePrefix(t time.Time) []byte {
	return t.UTC().AppendFormat([]byte(lineStart), "2006-01-02T15:04:05")
}

func (s *search) offer(e Event) {
	if s.redact(&e) && s.Matches(&e) && s.isDue(&e) {
		s.found = append(s.found, e)
	}
	if len(s.found) > s.Limit+s.Limit/2 {
		s.result()
	}
}

// result drops all but the newest events, and returns those.
func (s *search) result() []Event {
	newestFirst(s.found)
	s.found = slices.CompactFunc(s.found, func(a, b Event) bool { return a.Place().Compare(b.Place()) == 0 })
	if len(s.found) >= s.Limit {
		s.found = s.found[:s.Limit]
		s.floor = later(s.floor, s.found[s.Limit-1].Time)
		s.first = linePrefix(s.floor)
	}
	return s.found
}

// scan searches the files, and returns a gap for each that is damaged.
func (s *search) scan(in series) (gaps []Gap) {
	files, err := in.files()
	if err != nil {
		return []Gap{{Cause: Damaged, Kind: in.kind, From: s.Since, To: time.Now()}}
	}
	for _, f := range slices.Backward(files) {
		if f.ended.Add(maxSkew).Before(s.floor) {
			break
		}
		data, err := readFile(in.fs, f.path)
		if intact := s.scanLines(in.kind, data); !intact || (err != nil && !errors.Is(err, fs.ErrNotExist)) {
			gaps = append(gaps, Gap{Cause: Damaged, Kind: in.kind, From: f.began, To: f.ended})
		}
	}
	return gaps
}

func (s *search) scanLines(kind Kind, data []byte) (intact bool) {
	intact = true
	offered := map[string]bool{} // by an incident's time and ID, with which its many records begin
	lines := bytes.Split(data, []byte{'\n'})
	for _, line := range slices.Backward(lines[:len(lines)-1]) { // the last one is empty, or is being written
		if bytes.HasPrefix(line, []byte(lineStart)) && !s.mayMatch(kind, line) {
			continue
		}
		place, _, _ := bytes.Cut(line, []byte(`,"kind":`))
		if offered[string(place)] {
			continue
		}

		var e Event
		if json.Unmarshal(line, &e) != nil {
			intact = false
			continue
		}
		if kind == Incident {
			offered[string(place)] = true
		}
		if e.State == Ongoing {
			e.State = Interrupted
		}
		s.offer(e)
	}
	return intact
}

func (s *search) mayMatch(kind Kind, line []byte) bool {
	mayLast := kind == Incident && s.floor.Equal(s.Since) // it may have begun before the query's period
	return (mayLast || bytes.Compare(line, s.first) >= 0) && bytes.Compare(line, s.last) < 0 &&
		!slices.ContainsFunc(s.names, func(name []byte) bool { return !bytes.Contains(line, name) })
}
