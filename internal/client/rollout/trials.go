package rollout

import (
	"maps"
	"slices"
)

// trials holds what a publisher has seen of each admitted reader, by rank.
type trials map[int64]trial

type trial struct {
	reader Reader
	used   bool
	clear  bool // it has refused the offer, returned from it or exited normally
}

// observe records s, which has an offer. A reader may have left since last, just after its admission.
func (ts *trials) observe(last, s Status) {
	if *ts == nil {
		*ts = trials{}
	}
	o := s.Offer
	for _, r := range slices.Concat(last.asked(o), s.asked(o)) {
		if o.Failure == "" && !o.Admits(r.Rank) {
			continue
		}
		t := (*ts)[r.Rank]
		t.reader, t.used = r, t.used || r.Using == o.ID
		refused, returned := r.Step >= o.ID && r.Refusal != "", r.Step == o.Step
		t.clear = r.Using != o.ID && (t.clear || refused || returned)
		(*ts)[r.Rank] = t
	}
	for _, r := range s.exited {
		if t, ok := (*ts)[r.Rank]; ok {
			t.clear = true
			(*ts)[r.Rank] = t
		}
	}
}

// assumeUsed counts those of the readers that were admitted and have given no verdict.
func (ts *trials) assumeUsed(readers []Reader) {
	for _, r := range readers {
		if t, ok := (*ts)[r.Rank]; ok && !t.clear {
			t.used = true
			(*ts)[r.Rank] = t
		}
	}
}

// summarize completes the result of a withdrawal that has ended with s. earlierExits is the number of
// normal exits before the publisher started.
func (ts *trials) summarize(result *Result, s Status, earlierExits int) {
	unclear := make([]Reader, max(0, result.Offered-len(*ts)-earlierExits)) // these also left before that
	result.Used, result.Readers = len(unclear)+earlierExits, result.Readers+len(unclear)
	for _, rank := range slices.Sorted(maps.Keys(*ts)) {
		t := (*ts)[rank]
		if t.used || !t.clear {
			result.Used++
		}
		if !t.clear {
			unclear = append(unclear, t.reader)
		}
	}
	result.Left, result.Readers = missing(unclear, s), max(result.Readers, result.Offered)
}
