package history

import (
	"cmp"
	"slices"
	"time"
)

// RecurrenceTime is the longest pause between two occurrences of one incident, as in a crash loop.
const RecurrenceTime = 2 * time.Minute

// Merge returns the page of events that the members' parts make up, newest first and each event once.
// It also reports whether there are older ones.
func Merge(q Query, parts []Part) (page []Event, more bool) {
	var events, incidents []Event
	for _, p := range parts {
		events, incidents = append(events, p.Events...), append(incidents, p.Incidents...)
	}
	events = append(events, joinIncidents(incidents)...)
	newestFirst(events)

	page = []Event{}
	for _, e := range events {
		switch n := len(page); {
		case !q.isDue(&e):
		case n > 0 && page[n-1].Place().Compare(e.Place()) == 0:
			page[n-1].complete(e)
		case n == q.Limit:
			return page, true
		default:
			page = append(page, e)
		}
	}
	return page, false
}

// complete adds what another member knows of the same event.
func (e *Event) complete(other Event) {
	e.From, e.Count = cmp.Or(e.From, other.From), max(e.Count, other.Count)
	if other.Automatic {
		e.User, e.Automatic = "", true
	}
}

// joinIncidents joins the records of one problem that overlap or are close.
func joinIncidents(records []Event) (joined []Event) {
	order := func(a, b Event) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Observer, b.Observer)) }
	slices.SortFunc(records, func(a, b Event) int { return cmp.Or(order(a, b), a.Time.Compare(b.Time)) })
	for _, e := range records {
		if n := len(joined); n > 0 && order(joined[n-1], e) == 0 && e.Time.Sub(joined[n-1].Until) < RecurrenceTime {
			joined[n-1].join(e)
		} else {
			joined = append(joined, e)
		}
	}
	return joined
}

func (e *Event) join(next Event) {
	if e.State == Ended && next.Time.After(e.Until) && next.Time.Sub(e.Time) > 5*time.Second {
		e.Count, e.Seconds = e.Count+next.Count, e.Seconds+next.Seconds
	} else {
		e.Count, e.Seconds = max(e.Count, next.Count), max(e.Seconds, next.Seconds)
	}
	if next.Until.After(e.Until) || (next.Until.Equal(e.Until) && e.State == Interrupted) {
		e.Until, e.State = next.Until, next.State
	}
	e.Widen(next)
}

// Widen adds the subjects of another view of the same incident, and takes its description if it is
// worse. It reports whether e has changed.
func (e *Event) Widen(other Event) (changed bool) {
	services, hosts := union(e.Services, other.Services), union(e.Hosts, other.Hosts)
	wider := len(services) > len(e.Services) || len(hosts) > len(e.Hosts)
	e.Services, e.Hosts = services, hosts

	worse := other.Severity == "critical" && e.Severity != other.Severity
	if worse || (wider && e.Severity == other.Severity) {
		e.Severity, e.Detail, e.Key, e.Views = other.Severity, other.Detail, other.Key, other.Views
	}

	uncovered := e.Covered && !other.Covered
	e.Covered = e.Covered && other.Covered
	return wider || worse || uncovered
}

func union(a, b []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}
