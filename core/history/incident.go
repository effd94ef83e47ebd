package history

import (
	"cmp"
	"slices"
	"time"
)

const (
	// RecurrenceTime is the longest pause between two occurrences of one incident, as in a crash loop.
	RecurrenceTime = 2 * time.Minute
	// sightingSpread is how far apart two members may date the start of one occurrence.
	sightingSpread = 5 * time.Second
)

// joinIncidents joins the members' records of each incident.
func joinIncidents(records []Event) (joined []Event) {
	order := func(a, b Event) int { return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Observer, b.Observer)) }
	slices.SortFunc(records, func(a, b Event) int {
		return cmp.Or(order(a, b), a.Time.Compare(b.Time), cmp.Compare(a.Severity, b.Severity)) // critical first
	})

	var open []*Event // the incidents of the current problem that may still recur, the newest first
	var all []*Event
	for i := range records {
		e := &records[i]
		open = slices.DeleteFunc(open, func(old *Event) bool {
			return order(*old, *e) != 0 || e.Time.Sub(old.Until) >= RecurrenceTime
		})
		if at := slices.IndexFunc(open, e.belongsTo); at >= 0 {
			open[at].join(*e)
		} else {
			open, all = slices.Insert(open, 0, e), append(all, e)
		}
	}

	for _, e := range all {
		e.Cause, e.Check = "", "" // they may say more than the reader's view
		joined = append(joined, *e)
	}
	return joined
}

// belongsTo reports whether a record describes the same incident as one that began no later.
func (e *Event) belongsTo(old *Event) bool {
	switch {
	case e.Time.Equal(old.Time):
		return true
	case e.Time.After(old.Until) || old.Count > 1:
		return e.Repeats(old) || (e.Time.Sub(old.Time) <= sightingSpread && e.Continues(old))
	}
	return e.Continues(old)
}

func (e *Event) join(next Event) {
	if e.State == Ended && next.Time.After(e.Until) && next.Time.Sub(e.Time) > sightingSpread {
		e.Count, e.Seconds = e.Count+next.Count, e.Seconds+next.Seconds
		e.Widen(next)
	} else {
		e.Widen(next) // while e still counts only its own occurrences
		e.Count, e.Seconds = max(e.Count, next.Count), max(e.Seconds, next.Seconds)
	}
	if next.Until.After(e.Until) || (next.Until.Equal(e.Until) && e.State == Interrupted) {
		e.Until, e.State = next.Until, next.State
	}
}

// Repeats reports whether a problem that has returned counts as a further occurrence of an incident.
// With another cause or severity, it is an incident of its own.
func (e *Event) Repeats(old *Event) bool {
	return e.Severity == old.Severity && mayEqual(e.Cause, old.Cause) && mayEqual(e.Check, old.Check)
}

// mayEqual allows for records that lack a field, as those of release 0.9.0 do.
func mayEqual(a, b string) bool { return a == b || a == "" || b == "" }

// Continues reports whether the present state of a lasting problem is still part of an incident. An
// outage stays one incident whatever becomes of its first cause, so that its length is known. So does
// an instance's failure that passes from one check to another, because checks have no times.
func (e *Event) Continues(old *Event) bool {
	return e.Severity == old.Severity && (e.Action != "service_degraded" || mayEqual(e.Cause, old.Cause))
}

// Widen adds the subjects of a later view of the same incident, and reports whether e has changed.
// The description must stay that of e's time, so Widen replaces it only during the first occurrence,
// with a fuller one of the same cause.
func (e *Event) Widen(other Event) (changed bool) {
	services, hosts := Union(e.Services, other.Services), Union(e.Hosts, other.Hosts)
	wider := len(services) > len(e.Services) || len(hosts) > len(e.Hosts)
	if wider && e.Count <= 1 && e.Cause == other.Cause && other.Repeats(e) {
		e.Detail, e.Key, e.Views = other.Detail, other.Key, other.Views
	} else if n := len(other.Views); wider && n > 0 {
		e.Views = slices.Clone(e.Views)
		for i, v := range e.Views {
			e.Views[i].Hosts = Union(v.Hosts, other.Views[n-1].Hosts) // every reader may see those
		}
	}
	e.Services, e.Hosts = services, hosts

	uncovered := e.Covered && !other.Covered
	e.Covered = e.Covered && other.Covered
	return wider || uncovered
}

// Union returns the names of all lists that are not empty, each once and in their order.
func Union(lists ...[]string) []string {
	seen := map[string]bool{"": true}
	return slices.DeleteFunc(slices.Concat(lists...), func(name string) bool {
		repeated := seen[name]
		seen[name] = true
		return repeated
	})
}
