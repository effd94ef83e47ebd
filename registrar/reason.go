package registrar

import (
	"cmp"
	"reflect"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/registry"
)

// maxBodyReason is the size limit of a health reason that includes an HTTP response body.
const maxBodyReason = 512

// noResult stands in for the output of a check that has not run yet.
const noResult = "no result yet"

// describeFailure makes the check with the given ID the one that explains the instance's health.
func (v *checkSummary) describeFailure(id string, c registry.Check, st probe.State) {
	summary, body, _ := strings.Cut(st.Output, "\n")
	v.failing, v.check, v.maxReason = id, c, registry.MaxReason
	v.output, v.localOutput = oneLine(summary), ""

	// The output may still come from an earlier definition of the check, which showed the body.
	hidden := c.Confined || (c.Options != nil && c.Options.HideBody)
	explains := st.Last != registry.StatusPassing && strings.TrimSpace(body) != ""
	if c.Kind == registry.CheckHTTP && !hidden && explains {
		v.localOutput = oneLine(summary + ": " + body)
		if c.Options != nil && c.Options.StoreBody {
			v.output, v.maxReason = v.localOutput, maxBodyReason
		}
	}

	v.unsettled = st.Last != st.Status
	if st.At.IsZero() { // the check has no result yet, but its output may say why
		v.unsettled, v.output = st.Output == "", cmp.Or(v.output, noResult)
	}
}

func oneLine(output string) string {
	return strings.Join(strings.Fields(termescape.Strip(output)), " ")
}

// maxReport is the size limit of a text in registry.Health.Reports.
const maxReport = 512

// reportsGap is the minimum time between health writes that change only the texts of reports.
// Consul delays such changes for as long.
const reportsGap = 5 * time.Minute

// addReport keeps the text that was reported to a ttl check, if Consul's API shows it.
func (v *checkSummary) addReport(id string, c registry.Check, st probe.State) {
	if !c.Consul || st.Output == "" {
		return
	}
	if v.health.Reports == nil {
		v.health.Reports = map[string]string{}
	}
	v.health.Reports[id] = probe.Clip(st.Output, maxReport)
}

// The gap between two changes of a reason starts at firstReasonGap and grows to a maximum. The
// maximum is higher for changes that affect only numbers, which are mostly times and counters.
const (
	firstReasonGap = 2 * time.Second
	maxWordingGap  = 5 * time.Minute
	maxNumbersGap  = time.Hour
)

// A reasonLimiter limits how often an instance's health reason changes while its statuses stay the
// same. Each change costs a write, and an event for every reader of the registry.
type reasonLimiter struct {
	current          *registry.Health
	starting         bool
	check            registry.Check // the check that explains current
	wording, numbers pace
	// short is set once a full store has rejected the instance. A long reason must not keep a new
	// status from being stored.
	short bool
}

// follow starts over if c is not the check that the current reason came from. The new definition
// may hide what that reason shows.
func (l *reasonLimiter) follow(c registry.Check) {
	if !reflect.DeepEqual(c, l.check) {
		*l = reasonLimiter{check: c}
	}
}

// limit returns the reason to store for the health h. If it withholds h.Reason because of the rate
// limit, it also returns the time at which to call it again.
func (l *reasonLimiter) limit(
	h registry.Health, starting, unsettled bool, now time.Time,
) (reason string, due time.Time) {
	if !h.SameStatus(l.current) || starting != l.starting {
		*l = reasonLimiter{current: &h, starting: starting, check: l.check}
	}
	if l.short {
		h.Reason, l.current.Reason = probe.Clip(h.Reason,
			registry.MaxReason), probe.Clip(l.current.Reason, registry.MaxReason)
	}
	if h.Reason == l.current.Reason || unsettled {
		return l.current.Reason, time.Time{}
	}
	p, growth, maxGap := &l.wording, time.Duration(2), maxWordingGap
	if sameWording(h.Reason, l.current.Reason) {
		p, growth, maxGap = &l.numbers, 4, maxNumbersGap
	}
	if now.Before(p.next) {
		return l.current.Reason, p.next
	}
	if now.Sub(p.next) > maxWordingGap { // the reason has been stable, so start over
		p.gap = 0
	}
	p.gap = min(max(growth*p.gap, firstReasonGap), maxGap)
	p.next, l.current = now.Add(p.gap), &h
	return h.Reason, time.Time{}
}

// A pace holds the earliest time of the next change, and the gap from which that time resulted.
type pace struct {
	next time.Time
	gap  time.Duration
}

var (
	// number matches a word that contains a digit, such as a time or a request ID.
	number     = lazyregexp.New(`[\w.:+-]*\d[\w.:+-]*`)
	lastWord   = lazyregexp.New(`[\w.:+-]*$`)
	httpStatus = lazyregexp.New(`\b\d{3} from `)
)

// sameWording reports whether two reasons differ only in numbers other than the HTTP status. A
// longer number moves the point at which a long reason is cut, so the comparison ends at that point.
func sameWording(a, b string) bool {
	x, xCut := wordingOf(a)
	y, yCut := wordingOf(b)
	return x == y || xCut && strings.HasPrefix(y, x) || yCut && strings.HasPrefix(x, y)
}

// wordingOf returns a reason without its numbers, except for the HTTP status. If the reason may
// have been cut, it also omits the last word, which may be the beginning of a number.
func wordingOf(reason string) (wording string, cut bool) {
	if cut = len(reason) > maxBodyReason-utf8.UTFMax; cut {
		reason = lastWord.ReplaceAllString(reason, "")
	}
	return httpStatus.FindString(reason) + number.ReplaceAllString(reason, ""), cut
}

// keepSince returns h with the start time and the count of the stored health, if both have the same
// statuses. An earlier process may have written the stored health, and a new reason must not make
// an old failure look recent.
func keepSince(h registry.Health, stored *registry.Health) *registry.Health {
	if h.SameStatus(stored) {
		h.SinceUnixMS, h.Transitions = stored.SinceUnixMS, stored.Transitions
	}
	return &h
}
