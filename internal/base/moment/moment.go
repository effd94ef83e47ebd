// Package moment parses and prints points in a cluster's past, which users give as a revision or
// as a time. It also finds a time among timestamps that a wrong clock has disordered; see [Locate].
package moment

import (
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"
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
	s = strings.TrimPrefix(strings.TrimSpace(s), "revision ")
	if digits := strings.TrimLeft(s, "+-"); digits != "" && strings.Trim(digits, "0123456789") == "" {
		rev, err := strconv.ParseInt(s, 10, 64)
		if err != nil || rev < 1 {
			return Moment{}, fmt.Errorf("%s is not a revision: revisions start at 1, and an age needs a unit, as in 10m", s)
		}
		return Moment{Revision: rev}, nil
	}
	t, err := ParseTime(s, now)
	// ParseTime reads a number without a unit as seconds, but here it may be a mistyped revision.
	if _, notNumber := strconv.ParseFloat(s, 64); errors.Is(err, errSyntax) || notNumber == nil || t.IsZero() {
		return Moment{}, fmt.Errorf("%q is neither a revision nor a time: write 1234, %s", s, examples)
	} else if err != nil {
		return Moment{}, err
	}
	if t.After(now) {
		return Moment{}, fmt.Errorf("%s is in the future: it is now %s", Format(t), Format(now))
	}
	age, _ := ParseAge(s)
	return Moment{Time: t, Age: age}, nil
}

// Format prints t in the local time zone. It keeps all digits, so that [Parse] returns the same
// instant.
func Format(t time.Time) string { return t.Local().Format(time.RFC3339Nano) }
