// Package moment parses and prints points in a cluster's past, which users give as a revision or
// as a time.
package moment

import (
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/parse"
)

// A Moment is a revision or a time. At most one of Revision and Time is set; the zero Moment is
// the present.
type Moment struct {
	Revision int64
	Time     time.Time
	// Age is set if Time was given as an age, so that it can be applied to another clock.
	Age time.Duration
}

// IsZero reports whether m is the present.
func (m Moment) IsZero() bool { return m.Revision == 0 && m.Time.IsZero() }

func (m Moment) String() string {
	switch {
	case m.Revision != 0:
		return fmt.Sprint("revision ", m.Revision)
	case m.IsZero():
		return "the newest state"
	}
	return Format(m.Time)
}

// Parse parses a revision, which is an integer, or a time as [ParseTime] does. It refuses a time
// after now.
func Parse(s string, now time.Time) (Moment, error) {
	if digits := strings.TrimLeft(s, "+-"); digits != "" && strings.Trim(digits, "0123456789") == "" {
		rev, err := strconv.ParseInt(s, 10, 64)
		if err != nil || rev < 1 {
			return Moment{}, fmt.Errorf("%s is not a revision: revisions start at 1, and an age needs a unit, as in 10m", s)
		}
		return Moment{Revision: rev}, nil
	}
	t, err := ParseTime(s, now)
	// ParseTime reads a number without a unit as seconds, but here it may be a mistyped revision.
	if _, notNumber := strconv.ParseFloat(s, 64); err != nil || notNumber == nil || t.IsZero() {
		return Moment{}, fmt.Errorf("%q is neither a revision nor a time: write 1234, 14:05, 2026-03-01T14:05:00Z, or 10m for ten minutes ago", s)
	}
	if t.After(now) {
		return Moment{}, fmt.Errorf("%s is in the future: it is now %s", Format(t), Format(now))
	}
	age, _ := ParseAge(s)
	return Moment{Time: t, Age: age}, nil
}

// ParseAge parses an age such as "10m", "-10m" or "10m ago", and reports whether s is one.
func ParseAge(s string) (time.Duration, bool) {
	age, err := parse.Duration(strings.TrimPrefix(strings.TrimSuffix(s, " ago"), "-"))
	if err != nil {
		return 0, false
	}
	return age, true
}

// ParseTime parses a time in the past. It accepts an RFC 3339 timestamp, a date, a time of day, or
// a duration. A date or time of day uses the time zone of the argument now. A duration is
// subtracted from that argument.
func ParseTime(s string, now time.Time) (time.Time, error) {
	for _, layout := range []string{time.RFC3339, time.DateTime, "2006-01-02T15:04:05", "2006-01-02 15:04", "2006-01-02T15:04", time.DateOnly} {
		if t, err := time.ParseInLocation(layout, s, now.Location()); err == nil {
			return t, nil
		}
		if t, err := time.ParseInLocation(layout, now.Format(time.DateOnly)+" "+s, now.Location()); err == nil && strings.Contains(s, ":") {
			if t.After(now) {
				t = t.AddDate(0, 0, -1)
			}
			return t, nil
		}
	}
	if age, ok := ParseAge(s); ok {
		return now.Add(-age), nil
	}
	return time.Time{}, fmt.Errorf("%q is not a time: write 14:05, 2026-03-01T14:05:00Z, or 10m for ten minutes ago", s)
}

// Format prints t in the local time zone. It keeps all digits, so that [Parse] returns the same
// instant.
func Format(t time.Time) string { return t.Local().Format(time.RFC3339Nano) }
