package moment

import (
	"slices"
	"time"
)

const (
	// Skew is how far a timestamp may lie before an earlier one without being doubted. The clocks
	// of two leaders always differ a little.
	Skew = 5 * time.Second
	// Drift is like Skew for the clock of a reader, which is not expected to be as good as a member's.
	Drift = time.Minute
)

// A Span holds the first and last timestamp of consecutive commands, in Unix nanoseconds.
type Span struct{ Start, End int64 }

// A Query asks for a time in a log.
type Query struct {
	At time.Time `json:"at"`
	// Clock, if not zero, is the present on the clock that stamps the log. At is then an age: it
	// lies as long before the real present as it lies before Clock.
	Clock time.Time `json:"clock,omitzero"`
	// Now is the present on a clock that is believed more than that of the log.
	Now time.Time `json:"now"`
	// Behind, if positive, is how far the clock that stamps the log is behind Now at present.
	Behind time.Duration `json:"behind,omitempty"`
}

// Locate returns the least and the greatest number of spans that may have been written by the time
// that q names. The time is certain only if they are equal. The caller should split the span that
// contains q.At. The result stepped is false if nothing shows that a clock was wrong.
//
// Time never goes back, so a step back of D shows that either the timestamps before it were ahead,
// or those after it were behind. A wrong clock also jumps forward by at least D, when it goes wrong
// or when it is corrected:
//
//	10:00  10:01  18:02  18:03  10:04  10:05    ahead from the jump to the step
//	10:00  10:01  02:02  02:03  10:04  10:05    behind from the step to the jump
//
// A pause of the writers looks like a jump, so both explanations may fit. Locate therefore works out
// the earliest and the latest real time of each span. The nearest gap on each side may be a jump of
// its whole length, and any farther one a jump of up to 2D.
func Locate(spans []Span, q Query) (least, most int, stepped bool) {
	at, n := Nanos(q.At), len(spans)
	raw := slices.Clone(spans)
	if !q.Clock.IsZero() {
		raw = append(raw, Span{Nanos(q.Clock), Nanos(q.Clock)})
	}
	raw = append(raw, Span{Nanos(q.Now), Nanos(q.Now)})
	for i := 1; i < len(raw); i++ {
		tolerance := Skew
		if i >= n {
			tolerance = Drift
		}
		if before := raw[i-1].End; before-raw[i].Start > int64(tolerance) {
			stepped = true
		} else {
			raw[i] = Span{max(raw[i].Start, before), max(raw[i].End, before)}
		}
	}
	if !stepped {
		least, most = bracket(raw[:n], at)
		if q.Behind <= Drift || !q.Clock.IsZero() {
			return least, most, false
		}
		least, _ = bracket(raw[:n], at-int64(q.Behind)) // it may have been behind throughout
		return least, most, true
	}
	least, most = n, 0
	for _, early := range []bool{true, false} {
		times, repeated := correct(raw, at, early)
		target := at
		if !q.Clock.IsZero() {
			target += times[n].Start - raw[n].Start
		}
		lo, hi := bracket(times[:n], target)
		least, most = min(least, lo), max(most, hi)
		// Commands show the wrong timestamps, so the user may have copied one.
		if repeated > 0 && repeated <= n && q.Clock.IsZero() {
			least, most = min(least, repeated), max(most, repeated)
		}
	}
	return least, most, true
}

// bracket returns the number of spans before the first that ends after at, and the number up to the
// last that starts by then.
func bracket(spans []Span, at int64) (least, most int) {
	for least < len(spans) && spans[least].End <= at {
		least++
	}
	for most = len(spans); most > least && spans[most-1].Start > at; {
		most--
	}
	return least, most
}

// correct returns the earliest or else the latest real times of the spans, of which the last is the
// present. If a span that it moved showed the time at, repeated is the number of spans up to there.
func correct(raw []Span, at int64, early bool) (spans []Span, repeated int) {
	spans = slices.Clone(raw)
	present := len(spans) - 1
	gap := func(i int) int64 { return spans[i].Start - spans[i-1].End }
	move := func(from, to int, by int64) {
		for i := from; i < to; i++ {
			if raw[i].Start <= at && at <= raw[to-1].End {
				repeated = i + 1
			}
			spans[i] = Span{spans[i].Start + by, spans[i].End + by}
		}
	}
	for k := range present {
		i := k + 1
		if !early { // a jump belongs to the step that is nearest to it
			i = present - k
		}
		step := -gap(i)
		if step <= int64(Skew) {
			continue
		}
		before, after := i-1, i+1
		for before > 0 && gap(before) < step {
			before--
		}
		for after <= present && gap(after) < step {
			after++
		}
		// The time since the last command is a poor sign of a jump, beside a gap that matches.
		behind := after < present || after == present && (before == 0 || gap(before)-step > int64(Drift))
		switch {
		case early && before > 0:
			first := 1
			for gap(first) < step {
				first++
			}
			move(before, i, -gap(before))
			move(first, before, -2*step)
		case early && (!behind || after == present): // it was ahead from the start, by any amount
			move(0, i, -max(step, spans[i-1].End-at))
		case early:
			move(i, after, step)
		case behind:
			last := max(present-1, after)
			for last > after && gap(last) < step {
				last--
			}
			move(i, after, gap(after))
			move(after, last, 2*step)
		case i < present && (before > 0 || spans[i-1].End > spans[present].Start):
			move(before, i, -step)
		}
	}
	return spans, repeated
}

// Nanos is like t.UnixNano, but limits t to a range in which differences do not overflow.
func Nanos(t time.Time) int64 {
	const lastSecond = 1 << 33 // in the year 2242
	if t.Unix() < 0 {
		return -1
	}
	return min(t.Unix(), lastSecond)*int64(time.Second) + int64(t.Nanosecond())
}
