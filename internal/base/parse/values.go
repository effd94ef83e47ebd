package parse

import (
	"encoding/csv"
	"errors"
	"math"
	"math/big"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/lazyregexp"
)

// Each error describes the expected form.
var (
	errDuration = errors.New("expected a duration such as 5s, 500ms, 1m30s or 2d")
	errSeconds  = errors.New("expected whole seconds, such as 30, 30s or 5m")
	errSize     = errors.New("expected a size in bytes, such as 1048576, 512KiB or 2MB")
	errCount    = errors.New("expected a whole number, such as 10")
	errNumber   = errors.New("expected a number, such as 0.5")
	errBool     = errors.New("expected true or false")
	errList     = errors.New("expected a comma-separated list, with quotation marks around items that contain a comma")
)

var (
	bare = lazyregexp.New(`^[+-]?\d+(\.\d+)?$`)
	days = lazyregexp.New(`^(\d+(?:\.\d+)?)d`)
	size = lazyregexp.New(`^(\d+(?:\.\d+)?)([kmgt]?)(i?b?)$`)

	whole   = lazyregexp.New(`^[+-]?\d+$`)
	decimal = lazyregexp.New(`^[+-]?(\d[\d_]{0,40})?(\.\d{0,40})?([eE][+-]?\d{1,2})?$`)
)

// Duration parses a Go duration such as 1m30s. It also accepts days, as in 2d, and a plain number
// of seconds.
func Duration(s string) (time.Duration, error) {
	s = strings.ReplaceAll(strings.TrimSpace(s), " ", "")
	if bare.MatchString(s) {
		s += "s"
	} else if digits, err := Count(s); err == nil {
		s = digits + "s"
	}
	var full time.Duration
	if m := days.FindStringSubmatch(s); m != nil {
		n, _ := strconv.ParseFloat(m[1], 64)
		if n > 100_000 { // avoid overflow: a time.Duration holds at most 292 years
			return 0, errDuration
		}
		if full, s = time.Duration(n*24*float64(time.Hour)), s[len(m[0]):]; s == "" {
			return full, nil
		}
	}
	d, err := time.ParseDuration(s)
	if err != nil || full > 0 && (d < 0 || full+d < full) {
		return 0, errDuration
	}
	return full + d, nil
}

// Seconds parses a duration that must be a whole number of seconds.
func Seconds(s string) (int64, error) {
	d, err := Duration(s)
	if err != nil || d%time.Second != 0 {
		return 0, errSeconds
	}
	return int64(d / time.Second), nil
}

// Size parses a number of bytes. The suffixes K, KB, M and so on are powers of 1000, and Ki, KiB,
// Mi and so on are powers of 1024.
func Size(s string) (int64, error) {
	if digits, err := Count(s); err == nil {
		s = digits
	}
	m := size.FindStringSubmatch(strings.ToLower(strings.ReplaceAll(strings.TrimSpace(s), " ", "")))
	if m == nil || m[2] == "" && strings.HasPrefix(m[3], "i") {
		return 0, errSize
	}
	base := 1000.0
	if strings.HasPrefix(m[3], "i") {
		base = 1024
	}
	n, _ := strconv.ParseFloat(m[1], 64)
	n *= math.Pow(base, float64(strings.Index("kmgt", m[2])+1)*float64(len(m[2])))
	if n != math.Trunc(n) || n > math.MaxInt64/2 {
		return 0, errSize
	}
	return int64(n), nil
}

// Count parses an integer of any size and returns it in decimal. Leading zeros do not mean octal.
// It also accepts 0x1f, 1_000, 10.0 and 8.589934592e+09, the form that Helm writes.
func Count(s string) (string, error) {
	s = strings.TrimSpace(s)
	if !whole.MatchString(s) {
		if n, err := strconv.ParseInt(s, 0, 64); err == nil {
			return strconv.FormatInt(n, 10), nil
		}
		if decimal.MatchString(s) {
			if n, ok := new(big.Rat).SetString(strings.ReplaceAll(s, "_", "")); ok && n.IsInt() {
				return n.Num().String(), nil
			}
		}
		return "", errCount
	}
	sign := ""
	if s[0] == '-' {
		sign = "-"
	}
	if s = strings.TrimLeft(strings.TrimLeft(s, "+-"), "0"); s == "" {
		return "0", nil
	}
	return sign + s, nil
}

// Number parses a finite floating-point number.
func Number(s string) (float64, error) {
	n, err := strconv.ParseFloat(strings.TrimSpace(s), 64)
	if err != nil || math.IsNaN(n) || math.IsInf(n, 0) {
		return 0, errNumber
	}
	return n, nil
}

// List parses a comma-separated list. It trims spaces and drops empty items. An item that contains
// a comma must be quoted.
func List(s string) (items []string, err error) {
	if !strings.Contains(s, `"`) {
		return trimmed(strings.Split(s, ",")), nil
	}
	r := csv.NewReader(strings.NewReader(s))
	r.TrimLeadingSpace = true
	line, err := r.Read()
	if err != nil {
		return nil, errList
	}
	return trimmed(line), nil
}

func trimmed(items []string) (kept []string) {
	for _, item := range items {
		if item = strings.TrimSpace(item); item != "" {
			kept = append(kept, item)
		}
	}
	return kept
}

// Bool parses true, t, yes, y, on and 1, and their opposites, ignoring case.
func Bool(s string) (bool, error) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, nil
	case "false", "f", "no", "n", "off", "0":
		return false, nil
	}
	return false, errBool
}
