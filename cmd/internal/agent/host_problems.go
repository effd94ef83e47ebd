package agent

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/clip"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

const (
	// confirmAfter is how long a part must have had problems before they are recorded.
	confirmAfter = 500 * time.Millisecond
	// connectionGrace replaces confirmAfter for problems of causeConnection. It is longer than the
	// backoff with which the parts reconnect after an outage.
	connectionGrace = 30 * time.Second

	maxRecordedProblems = 8
	maxProblemText      = 400 // in bytes
)

// A problemTracker selects the problems for the host record from the agent's status. It keeps the
// first text of each problem, so that figures that change in the text cause no writes.
type problemTracker struct {
	seen map[problemID]hostrecord.Problem
	// troubled holds the time since which each part has continuously had problems of each cause.
	troubled map[partCause]time.Time
}

type problemID struct{ part, pattern string }

type partCause struct {
	part  string
	cause cause
}

// update returns the problems to record, oldest first. The argument connected says whether the
// cluster responds. The second result is true if a problem is waiting for confirmAfter to pass.
func (t *problemTracker) update(parts []partStatus, connected bool, now time.Time) (problems []hostrecord.Problem, unconfirmed bool) {
	seen, troubled := map[problemID]hostrecord.Problem{}, map[partCause]time.Time{}
	for _, part := range parts {
		for _, text := range part.Problems[:min(len(part.Problems), 1000)] {
			c := part.causes[text]
			if c == causeOther || c == causeConnection && !connected {
				continue
			}
			began := cmp.Or(t.troubled[partCause{part.Name, c}], now)
			troubled[partCause{part.Name, c}] = began
			if len(problems) >= 4*maxRecordedProblems {
				continue // the record has no room, so save the work
			}
			text = publicText(text)
			id := problemID{part.Name, changingFigure.ReplaceAllString(text, "#")}
			if _, twice := seen[id]; twice {
				continue
			}
			p, known := t.seen[id]
			if !known {
				short := clip.After(text, maxProblemText)
				p = hostrecord.Problem{Part: part.Name, Text: short, Since: hostrecord.Time(now)}
			}
			seen[id] = p
			if age := now.Sub(began); age >= connectionGrace || c == causeAgent && age >= confirmAfter {
				problems = append(problems, p)
			} else if c == causeAgent {
				unconfirmed = true
			}
		}
	}
	t.seen, t.troubled = seen, troubled
	slices.SortStableFunc(problems, func(a, b hostrecord.Problem) int { return a.Since.Compare(b.Since) })
	return problems[:min(len(problems), maxRecordedProblems)], unconfirmed
}

var (
	// changingFigure matches durations, sizes, counts of keys and long numbers, such as ports and
	// the names of temporary files.
	changingFigure = lazyregexp.New(
		`\b(\d[\d.]*(h|m|s|ms|µs|ns))+\b|\b\d[\d.,]* ?([KMGT]i?B|kB|B|bytes?|keys?|of)\b|\d{4,}`)
	cacheAge = lazyregexp.New(`\b\d[\d.hms]* old\b`)
	// quoted matches a quoted string, with the word before it if that word introduces a name.
	quoted = lazyregexp.New(`((?:service|field|function|setting|user|prefix|name|read) )?"(?:[^"\\]|\\.)*"`)
	// commandOutput matches the output of a template's check or command, and what precedes it.
	commandOutput = lazyregexp.New(
		`(?s)((?:was not installed|command failed and will be retried)(?:: [^:]*: exit status \d+)?).*`)
)

// publicText returns the text of a problem as other hosts may see it. It omits the parts that can
// hold secrets: credentials in URLs, values quoted from files, and the output of commands.
func publicText(text string) string {
	text = commandOutput.ReplaceAllString(text, "$1: see 'muster agent status' on the host")
	text = quoted.ReplaceAllStringFunc(text, func(s string) string {
		if s[0] == '"' {
			return `"…"`
		}
		return s
	})
	text = cacheAge.ReplaceAllString(redact.Text(text), "out of date")
	return termescape.Text(strings.Join(strings.Fields(text), " "))
}
