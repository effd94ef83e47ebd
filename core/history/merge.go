package history

import "cmp"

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
