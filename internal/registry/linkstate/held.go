package linkstate

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	// HeldVersion is the format of Held.
	HeldVersion = 1
	// NamedHolds limits the keys that a cursor names, and maxSpans its spans of revisions, because it
	// is stored with every write.
	NamedHolds, maxSpans = 5, 32
)

// Held describes the plain keys whose local value the link keeps, because the source's may be
// older. The cursors that release 0.9.0 and earlier wrote lack it.
type Held struct {
	Version int `json:"v"`
	Count   int `json:"count,omitempty"`
	// Keys holds the quoted names of a few local keys.
	Keys []string `json:"keys,omitempty"`
	// Spans are ranges of local revisions, with both ends included, that cover the last change of
	// every held key. They may cover other keys too.
	Spans [][2]int64 `json:"spans,omitempty"`
	// Seen is a local revision. The source's changes that the replica lacks came after it.
	Seen int64 `json:"seen,omitempty"`
	// After is set from the replacement of the source until the new source has been copied. Only its
	// changes after this revision are newer than the replica.
	After int64 `json:"after,omitempty"`
}

// Covers reports whether a key that last changed at the local revision rev may be held.
func (h Held) Covers(rev int64) bool {
	return slices.ContainsFunc(h.Spans, func(s [2]int64) bool { return s[0] <= rev && rev <= s[1] })
}

// SpansOf returns a value of Held.Spans for the revisions. It leaves out the widest gaps.
func SpansOf(revs []int64) (spans [][2]int64) {
	revs = slices.Compact(slices.Sorted(slices.Values(revs)))
	if len(revs) == 0 {
		return nil
	}

	var starts []int
	for i := 1; i < len(revs); i++ {
		starts = append(starts, i)
	}
	slices.SortFunc(starts, func(i, j int) int { return cmp.Compare(revs[j]-revs[j-1], revs[i]-revs[i-1]) })
	starts = append(starts[:min(len(starts), maxSpans-1)], len(revs))
	slices.Sort(starts)

	first := 0
	for _, next := range starts {
		spans, first = append(spans, [2]int64{revs[first], revs[next-1]}), next
	}
	return spans
}

// Problem returns a message that names the keys and the remedies, or "" if no key is held.
func (h Held) Problem() string {
	if h.Count == 0 {
		return ""
	}
	names := strings.Join(h.Keys, ", ")
	if more := h.Count - len(h.Keys); more > 0 {
		names += fmt.Sprintf(" and %d more that the log of 'muster link' names", more)
	}
	return "the link holds " + names + ", because the source's data may be older: to keep a value, write it " +
		"in the source; to take the source's data, start the link once with --accept-source"
}
