package linkstate

import (
	"fmt"
	"slices"
	"strings"
	"time"
)

// The states of a replica, from worst to best.
const (
	StateNew     = "new"     // the first full copy is not complete
	StateStale   = "stale"   // not confirmed as current for StaleAfter
	StateStuck   = "stuck"   // the replicator reports an error
	StatePartial = "partial" // some keys could not be copied
	// The replica has held keys, or records that the source has lacked since it was replaced.
	StateHolding = "holding"
	StateCurrent = "current"
)

// State returns the worst state that applies to the replica.
func (c Cursor) State(now time.Time) string {
	switch {
	case c.Heard.IsZero():
		return StateNew
	case c.Stale(now):
		return StateStale
	case c.Error != "":
		return StateStuck
	case c.Skipped > 0:
		return StatePartial
	case c.Diverges():
		return StateHolding
	}
	return StateCurrent
}

// Diverges reports whether the replica may have records that differ from the source. Cursors that
// early releases stored have neither Sum nor Outdated. For those, Diverges is true if the link is
// postponing deletions because the source was replaced.
func (c Cursor) Diverges() bool { return c.Outdated > 0 || c.Sum == nil && !c.Replaced.IsZero() }

// Stale reports whether the replica has gone unconfirmed for too long, or was never complete.
func (c Cursor) Stale(now time.Time) bool { return now.Sub(c.Heard) >= StaleAfter }

// Holding returns a message that states when the delayed deletes will be applied. It returns "" if
// no deletes are delayed.
func (c Cursor) Holding() string {
	switch {
	case c.Replaced.IsZero():
		return ""
	case c.To == "":
		return "the source cluster was restored or bootstrapped again, so deletions from the replica are postponed until " + c.Replaced.Add(HoldDeletes).UTC().Format(time.RFC3339)
	}
	return "the source cluster was restored or bootstrapped again, so deletions from the replica are postponed until " +
		"you start the link once with --accept-source"
}

// Problems returns one line for each problem that the replicator reports.
func (c Cursor) Problems() []string {
	lines := slices.Concat([]string{c.Error}, c.SkipReasons)
	if more := c.Skipped - len(c.SkipReasons); more > 0 {
		lines = append(lines, fmt.Sprintf("%d more keys could not be replicated: see the log of 'muster link'", more))
	}
	lines = append(lines, c.Held.Problem(), c.Overwritten.Problem(), c.Holding())
	if c.Accepting && (c.Held.Count > 0 || (c.To != "" && !c.Replaced.IsZero())) {
		lines = append(lines,
			"the link already runs with --accept-source, which acts only once, so first restart it without")
	}
	for _, warning := range c.Warnings {
		// A fault of the credentials, "in the source cluster, FAULT", may also be what stops the link.
		if _, fault, ok := strings.Cut(warning, " cluster, "); !ok || !strings.Contains(c.Error, fault) {
			lines = append(lines, warning)
		}
	}
	return slices.DeleteFunc(lines, func(line string) bool { return line == "" })
}
