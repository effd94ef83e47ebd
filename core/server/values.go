package server

import (
	"errors"
	"fmt"
	"math"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/config"
	"github.com/musterhq/muster/internal/parse"
)

// This file defines flag value types. They accept the forms of internal/parse and of etcd. Their
// errors are printed after the flag's name and value.

// List returns the value of a flag that takes a comma-separated list. The argument of names the
// items in help text. The configuration file may use a YAML list instead.
func List(to *[]string, of string) pflag.Value {
	l := config.List{To: to, Of: of}
	if of == "urls" {
		l.Clean = normalizeURL
	}
	return l
}

// zone matches an IPv6 address with a zone, whose % must be escaped as %25 in a URL.
var zone = regexp.MustCompile(`(\[[0-9A-Fa-f:.]+)%([^\]]+\])`)

// normalizeURL returns the canonical form in which URLs are compared. It returns other strings
// unchanged, for Validate to reject.
func normalizeURL(s string) string {
	scheme, rest, ok := strings.Cut(s, "://")
	if !ok {
		return s
	}
	if m := zone.FindStringSubmatch(rest); m != nil && !strings.HasPrefix(m[2], "25") {
		rest = zone.ReplaceAllString(rest, "$1%25$2")
	}
	return strings.ToLower(scheme) + "://" + rest
}

// millis is a duration flag in whole milliseconds, like etcd's timing flags.
type millis struct{ to *time.Duration }

func (m millis) String() string {
	if m.to == nil {
		return ""
	}
	return strconv.FormatInt(m.to.Milliseconds(), 10)
}

func (m millis) Set(s string) error {
	digits, err := parse.Count(s)
	if err != nil {
		if d, err := parse.Duration(s); err == nil && d > 0 {
			return fmt.Errorf("write it in milliseconds: %d", d.Milliseconds())
		}
		return errors.New("write milliseconds, such as 100")
	}
	n, err := parseInRange(digits, 0, math.MaxUint32)
	if err == nil {
		*m.to = time.Duration(n) * time.Millisecond
	}
	return err
}

func (m millis) Type() string { return "milliseconds" }

// parseInRange parses an integer between low and high, inclusive.
func parseInRange(s string, low, high uint64) (uint64, error) {
	digits, err := parse.Count(s)
	if err != nil {
		return 0, err
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n < low || n > high {
		return 0, fmt.Errorf("write a whole number between %d and %d", low, high)
	}
	return n, nil
}

// years is a duration flag in whole years, as in etcd.
type years struct{ to *time.Duration }

const year = 365 * 24 * time.Hour

func (y years) String() string {
	if y.to == nil {
		return ""
	}
	return strconv.Itoa(int(*y.to / year))
}

func (y years) Set(s string) error {
	n, err := parseInRange(s, 1, math.MaxUint8)
	if err == nil {
		*y.to = time.Duration(n) * year
	}
	return err
}

func (y years) Type() string { return "years" }

// streamCount is the value of --max-concurrent-streams. It accepts values up to etcd's default,
// math.MaxUint32, which effectively means no limit.
type streamCount struct{ to *uint32 }

func (n streamCount) String() string {
	if n.to == nil {
		return ""
	}
	return strconv.FormatUint(uint64(*n.to), 10)
}

func (n streamCount) Set(s string) error {
	v, err := parseInRange(s, 1, math.MaxUint32)
	if err == nil {
		*n.to = uint32(v)
	}
	return err
}

func (n streamCount) Type() string { return "uint32" }
