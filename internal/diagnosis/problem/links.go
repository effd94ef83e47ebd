package problem

import (
	"net/url"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

func (e *evaluation) checkLinks() {
	for _, c := range e.Links {
		key, services := linkstate.CursorKey(c.DC), e.remote[c.DC]
		if c.To != "" {
			key, services = linkstate.KeysState(c.DC, c.To)+"cursor", nil
		}
		if f, ok := Link(c, e.Now, services); ok && e.mayReadKey(key) {
			e.found = append(e.found, f)
		}
	}
}

// Link returns the most serious problem of a replica of another data centre, and reports whether
// it has one. The services are those whose lookups are answered from the replica, if known.
func Link(c linkstate.Copy, now time.Time, services []string) (Finding, bool) {
	p := Problem{DC: c.DC, Prefix: []byte(c.To), Services: services}
	dc, clock, severity := quote(c.DC), State{Now: now}, Warning
	args := []any{"dc", dc}
	var kind string
	switch reports := c.Problems(); {
	case c.Heard.IsZero() || c.Stale(now):
		kind, p.Cause = "problem.link_new", phrase.New("cause.link_silent")
		if !c.Heard.IsZero() {
			kind, args = "problem.link_stale", append(args, "duration", now.Sub(c.Heard).Truncate(time.Second))
			p.Start = clock.recorded(c.Heard)
		}
		if c.Error != "" {
			p.Cause = phrase.New("cause.link_reports", "error", quote(c.Error))
		}
		if len(services) > 0 {
			severity = Critical
		}
		p.Remedy = phrase.New("remedy.link_stale", "dc", termescape.ShellWord(c.DC))
	case c.Error != "" || c.Skipped > 0 || len(c.Warnings) > 0 || len(c.Overwritten.Keys) > 0 || c.Held.Count > 0:
		kind, p.Remedy = "problem.link_faulty", phrase.New("remedy.link_faulty")
		p.Cause = phrase.New("cause.link_reports", "error", quote(strings.Join(reports, "; ")))
	case c.Holding() != "":
		kind, args, p.Start = "problem.link_holding", append(args, "detail", c.Holding()), clock.recorded(c.Replaced)
		p.Cause, p.Remedy = phrase.New("cause.link_holding"), phrase.New("remedy.link_holding")
	default:
		return Finding{}, false
	}
	subject := url.PathEscape(c.DC)
	if c.To != "" {
		kind, args, subject = kind+"_keys", append(args, "prefix", quote(c.To)), subject+"/"+url.PathEscape(c.To)
	}
	p.Problem = phrase.New(kind, args...)
	return newFinding(LinkStale, severity, subject, func() Problem { return p }), true
}
