package demo

import (
	"fmt"
	"slices"
	"sync"
	"time"
)

// maxEvents is how many events a timeline keeps.
const maxEvents = 100

// An event is something that was done to the site, and the measurement of what followed.
type event struct {
	title   string       // such as "Killed host h2"
	outcome string       // what is awaited, such as "out of traffic"
	reached func() bool  // whether the outcome has come about
	tally   func() tally // counts the requests that the event can affect
	repair  bool         // whether it undoes the earlier events

	began  time.Time
	before tally
	result string // empty until the measurement ends
}

// measure describes the time and the failures since the event began.
func (e *event) measure(state string) string {
	failed := e.tally().since(e.before).failed
	return fmt.Sprintf("%-15s after %4.1f s, failed requests: %d", state, time.Since(e.began).Seconds(), failed)
}

func (e *event) String() string {
	result := e.result
	if result == "" {
		result = e.measure("still waiting")
	}
	return fmt.Sprintf("%-25s %s", e.title, result)
}

// A timeline holds the latest events. It is safe for concurrent use.
type timeline struct {
	mu     sync.Mutex
	events []*event
}

// add appends an event. A repair interrupts the earlier measurements, and any later event
// interrupts that of a repair, because their outcomes would never come about.
func (t *timeline) add(e *event) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, earlier := range t.events {
		if earlier.result == "" && (e.repair || earlier.repair) {
			earlier.result = earlier.measure("interrupted")
		}
	}
	t.events = append(t.events, e)
	t.events = t.events[max(0, len(t.events)-maxEvents):]
}

// update ends the measurements whose outcomes have come about.
func (t *timeline) update() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.events {
		if e.result == "" && e.reached() {
			e.result = e.measure(e.outcome)
		}
	}
}

// settled reports whether all measurements have ended.
func (t *timeline) settled() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return !slices.ContainsFunc(t.events, func(e *event) bool { return e.result == "" })
}

// last describes up to n of the latest events, one in each line.
func (t *timeline) last(n int) (lines []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, e := range t.events[max(0, len(t.events)-n):] {
		lines = append(lines, e.String())
	}
	return lines
}
