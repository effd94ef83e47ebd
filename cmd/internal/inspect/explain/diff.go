package explain

import (
	"slices"

	"github.com/musterhq/muster/cmd/internal/inspect/valuediff"
)

// The limits on all diffs of one timeline, in bytes. The newest changes are compared first.
const (
	maxDiffInput  = 16 << 20
	maxDiffOutput = 256 << 10
)

// A comparison holds the two values of a change until the timeline is complete. Copies of an event
// share it, so the values are compared once.
type comparison struct {
	old, now []byte
	diff     *valuediff.Diff
	remark   string // the kind of a note that describes the change, or ""
}

// withDiff returns e with the difference between two values.
func (e Event) withDiff(old, now []byte) Event {
	e.comparison = &comparison{old: old, now: now}
	return e
}

// addDiffs fills in the diffs of the events and of the summary's causes.
func (s *builder) addDiffs() {
	input, output := 0, 0
	fill := func(e *Event) {
		if e == nil || e.comparison == nil {
			return
		}
		c := e.comparison
		if c.diff == nil && (input >= maxDiffInput || output >= maxDiffOutput) {
			c.diff = &valuediff.Diff{Truncated: true}
		} else if c.diff == nil {
			c.compare()
			input += len(c.old) + len(c.now)
			for _, line := range c.diff.Lines {
				output += len(line.Text)
			}
		}
		e.Diff, e.DiffTruncated, e.comparison = c.diff.Lines, c.diff.Truncated, nil
		if c.remark != "" {
			e.Notes = slices.Clone(e.Notes)
			e.note(c.remark)
		}
	}
	for i := range slices.Backward(s.Events) {
		fill(&s.Events[i])
	}
	for _, f := range s.Summary {
		fill(f.Cause)
	}
}

func (c *comparison) compare() {
	switch c.diff = new(valuediff.Of(c.old, c.now)); {
	case len(c.diff.Lines) == 0:
	case valuediff.SameExceptLineEndings(c.old, c.now):
		c.remark = "note.line_endings"
	case valuediff.SameExceptSpace(c.old, c.now):
		c.remark = "note.white_space"
	}
}
