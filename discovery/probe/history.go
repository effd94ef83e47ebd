package probe

import (
	"encoding/json"
	"time"
)

// history is the content of State.History. Times are Unix milliseconds, or 0.
type history struct {
	Failures  int              `json:"failures,omitempty"`  // consecutive critical results
	FailedAt  int64            `json:"failed_at,omitempty"` // the last of them, unless they reach Fall
	Falls     [flapFalls]int64 `json:"falls,omitzero"`
	GoodSince int64            `json:"good_since,omitempty"`
	Flapping  bool             `json:"flapping,omitempty"`
}

// history returns the results that still affect the check's status. It is empty for a check that
// has been healthy, so that such a check causes no writes.
func (run *activeCheck) history(now time.Time) string {
	h := history{Failures: min(run.tracker.worse[critical], run.tracker.fall)}
	if h.Failures > 0 && !run.tracker.Failing() {
		h.FailedAt = toMillis(run.failedAt)
	}
	if d := &run.damper; d.hold > 0 && (d.flapping || now.Sub(d.falls[flapFalls-1]) <= flapWindow) {
		h.GoodSince, h.Flapping = toMillis(d.goodSince), d.flapping
		for i, t := range d.falls {
			h.Falls[i] = toMillis(t)
		}
	}
	if h == (history{}) {
		return ""
	}
	text, _ := json.Marshal(h) // it holds only numbers and a bool
	return string(text)
}

// restoreHistory continues from an earlier result of history, and ignores any other text. The check
// is still not decided before it has a result of its own.
func (run *activeCheck) restoreHistory(text string, now time.Time) {
	var h history
	if json.Unmarshal([]byte(text), &h) != nil {
		return
	}
	failures := min(max(h.Failures, 0), run.tracker.fall-1)
	run.tracker.worse[warning], run.tracker.worse[critical] = failures, failures
	run.failedAt = fromMillis(h.FailedAt, now)
	run.damper.goodSince, run.damper.flapping = fromMillis(h.GoodSince, now), h.Flapping
	for i, ms := range h.Falls {
		run.damper.falls[i] = fromMillis(ms, now)
	}
}

func toMillis(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMilli()
}

// fromMillis reverses toMillis, but returns no time after now, because the clock may have gone back.
func fromMillis(ms int64, now time.Time) time.Time {
	if ms == 0 {
		return time.Time{}
	}
	return now.Add(min(time.UnixMilli(ms).Sub(now), 0))
}
