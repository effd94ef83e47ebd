package server

import (
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/parse"
	"github.com/musterhq/muster/internal/process/config"
)

// This file defines flag value types. They accept the formats that internal/base/parse and etcd accept.
// Their errors are printed after the flag's name and value.

// List returns a pflag.Value for a flag that takes a comma-separated list. The second argument
// names the items in help text. The configuration file may use a YAML list instead.
func List(to *[]string, of string) pflag.Value {
	l := config.List{To: to, Of: of}
	if of == "urls" {
		l.Clean = normalizeURL
	}
	return l
}

// zone matches an IPv6 address with a zone, whose % must be escaped as %25 in a URL.
var zone = lazyregexp.New(`(\[[0-9A-Fa-f:.]+)%([^\]]+\])`)

// normalizeURL returns the canonical form in which URLs are compared. A string that is not a URL is
// returned unchanged, so that Validate can reject it.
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

// A rangeValue is a flag that takes an integer between low and high, inclusive, and stores it
// multiplied by unit.
type rangeValue[T time.Duration | uint32] struct {
	to        *T
	unit      T
	low, high uint64
	typeName  string
}

func (v rangeValue[T]) String() string { return strconv.FormatInt(int64(*v.to/v.unit), 10) }
func (v rangeValue[T]) Type() string   { return v.typeName }

func (v rangeValue[T]) Set(s string) error {
	digits, err := parse.Count(s)
	if err != nil {
		return err
	}
	n, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || n < v.low || n > v.high {
		return fmt.Errorf("must be a whole number between %d and %d", v.low, v.high)
	}
	*v.to = T(n) * v.unit
	return nil
}

// years returns a duration flag in whole years, as in etcd.
func years(to *time.Duration) pflag.Value {
	return rangeValue[time.Duration]{to, 365 * 24 * time.Hour, 1, math.MaxUint8, "years"}
}

// millis returns a duration flag in whole milliseconds, like etcd's timing flags.
func millis(to *time.Duration) pflag.Value {
	return millisValue{rangeValue[time.Duration]{to, time.Millisecond, 0, math.MaxUint32, "milliseconds"}}
}

// millisValue is a flag whose value is in milliseconds. If the user gives a value with a unit, such
// as 1s, it adds a hint to the error.
type millisValue struct{ pflag.Value }

func (m millisValue) Set(s string) error {
	if _, err := parse.Count(s); err == nil {
		return m.Value.Set(s)
	}
	if d, err := parse.Duration(s); err == nil && d > 0 {
		return fmt.Errorf("must be a number of milliseconds without a unit: use %d", d.Milliseconds())
	}
	return errors.New("must be a number of milliseconds, such as 100")
}
