package moment

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/parse"
)

const examples = "14:05, 2026-03-01T14:05:00Z, or 10m for ten minutes ago"

var errSyntax = errors.New("is not a time")

var (
	ageUnit = lazyregexp.New(
		`(?:\ban? |([\d.]+) *)(?:(s)ec(?:ond)?|(m)in(?:ute)?|(h)(?:ou)?r|(d)ay|(w)eek)s?\b,?(?: and)?`)
	unixTime = lazyregexp.New(`^@(\d{1,11})(?:\.(\d{1,9}))?$`)
	compact  = lazyregexp.New(`^(\d{4})(\d\d)(\d\d)T(\d\d)(\d\d)(\d\d)`)
	// timeOfDay matches the time within a text, and leaves the date and the zone around it.
	timeOfDay = lazyregexp.New(`(?:^|[ T])(\d\d?:\d\d)(:\d\d(?:[.,]\d+)?)?( ?[AP]M\b)?`)
	offset    = lazyregexp.New(`^(?:UTC|GMT)?([+-])([01]?\d|2[0-3])(?::?([0-5]\d))?$`)
	weekday   = lazyregexp.New(`^(MON|TUES?|WED(NES)?|THU(RS)?|FRI|SAT(UR)?|SUN)(DAY)?$`)
	zoneName  = lazyregexp.New(`^(Z|[A-Z]{3,5})$`)
)

// zoneHours holds the offsets of common zone abbreviations that have only one meaning.
var zoneHours = map[string]int{
	"Z": 0, "UTC": 0, "GMT": 0, "WET": 0, "WEST": 1, "CET": 1, "CEST": 2, "EET": 2, "EEST": 3,
	"HKT": 8, "JST": 9, "KST": 9, "EDT": -4, "MDT": -6, "PDT": -7,
}

// ParseAge parses an age such as "10m", "-10m" or "10 minutes ago", and reports whether s is one.
func ParseAge(s string) (time.Duration, bool) {
	s = strings.TrimSuffix(strings.TrimSpace(s), " ago")
	if lower := strings.TrimSuffix(strings.ToLower(s), " ago"); ageUnit.MatchString(lower) {
		s = ageUnit.ReplaceAllStringFunc(lower, func(words string) string {
			m := ageUnit.FindStringSubmatch(words)
			n, err := strconv.ParseFloat(m[1], 64)
			if m[1] == "" {
				n = 1
			} else if err != nil {
				return words
			}
			if m[6] != "" {
				return fmt.Sprintf("%fh", n*7*24)
			}
			return fmt.Sprintf("%f%s", n, strings.Join(m[2:], ""))
		})
	}
	age, err := parse.Duration(strings.TrimPrefix(s, "-"))
	return age, err == nil
}

// ParseTime parses a time in the past. It accepts an age, which it subtracts from now; Unix seconds
// after an @; a date; a time of day; and both together, as in RFC 3339, RFC 1123, the output of
// date(1) and [time.Time.String]. A time without a zone is in that of now.
//
// It refuses what could mean two instants: a zone such as CST, unless it is that of now, and a local
// time that daylight saving repeats or skips.
func ParseTime(s string, now time.Time) (time.Time, error) {
	if age, ok := ParseAge(s); ok {
		return now.Add(-age), nil
	}
	text := strings.ToUpper(strings.Join(strings.Fields(s), " "))
	if text == "NOW" {
		return now, nil
	}
	text = strings.NewReplacer("TODAY ", now.Format(time.DateOnly+" "), "YESTERDAY ", now.AddDate(0, 0, -1).Format(time.DateOnly+" ")).Replace(text)
	if m := unixTime.FindStringSubmatch(text); m != nil {
		seconds, _ := strconv.ParseInt(m[1], 10, 64) // the pattern ensures that both are numbers
		nanos, _ := strconv.ParseInt((m[2] + "000000000")[:9], 10, 64)
		return time.Unix(seconds, nanos).In(now.Location()), nil
	}
	t, err := parseCalendar(compact.ReplaceAllString(text, "$1-$2-$3 $4:$5:$6"), now)
	if errors.Is(err, errSyntax) {
		return t, fmt.Errorf("%q %w: write %s", s, err, examples)
	} else if err != nil {
		return t, fmt.Errorf("%q %w", s, err)
	}
	return t, nil
}

// parseCalendar parses a date, a time of day or both, in upper case.
func parseCalendar(text string, now time.Time) (time.Time, error) {
	text, _, _ = strings.Cut(text, " M=") // Go's reading of the monotonic clock
	clock, clockLayout := "0:00:00", "15:04:05"
	m := timeOfDay.FindStringSubmatch(text)
	if m != nil {
		clock, text = m[1]+m[2], strings.Replace(text, m[0], " ", 1)
		if m[2] == "" {
			clock += ":00"
		}
		if m[3] != "" {
			clock, clockLayout = clock+strings.TrimSpace(m[3]), "3:04:05PM"
		}
	}
	date, zone, name := splitZone(text, now.Location())
	dates := []string{date}
	if date == "" && m != nil { // the last time that a clock showed this
		today := now.In(zone)
		dates = []string{today.Format(time.DateOnly), today.AddDate(0, 0, -1).Format(time.DateOnly)}
	}
	for i, date := range dates {
		for _, layout := range []string{"2006-1-2", "2006/1/2", "Jan 2 2006", "2 Jan 2006", "January 2 2006", "2 January 2006"} {
			wall, err := time.Parse(layout+" "+clockLayout, date+" "+clock)
			if err != nil {
				continue
			}
			if t, err := inZone(wall, zone, name); i == len(dates)-1 || !t.After(now) {
				return t, err
			}
		}
	}
	return time.Time{}, errSyntax
}

// splitZone separates a date from its zone, and drops the weekday. If the zone is an abbreviation
// whose offset is unknown, it returns local and that name.
func splitZone(text string, local *time.Location) (date string, zone *time.Location, name string) {
	var words []string
	for word := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ' ' || r == ',' }) {
		_, notMonth := time.Parse("Jan", word[:min(3, len(word))])
		switch m := offset.FindStringSubmatch(word); {
		case m != nil:
			d, _ := time.ParseDuration(m[1] + m[2] + "h0" + m[3] + "m")
			if zone == nil {
				zone = time.FixedZone("", int(d.Seconds()))
			}
		case weekday.MatchString(word) && len(words) == 0 && strings.TrimSpace(text) != word:
		case zoneName.MatchString(word) && notMonth != nil && name == "" && !weekday.MatchString(word):
			name = word
		default:
			words = append(words, word)
		}
	}
	date = strings.Join(words, " ")
	if hours, known := zoneHours[name]; zone == nil && known {
		zone = time.FixedZone(name, hours*3600)
	}
	if zone == nil {
		return date, local, name
	}
	return date, zone, ""
}

// inZone returns the instant at which the clocks of a zone showed what wall shows in UTC. If name is
// not empty, it must have been the zone's abbreviation. With an error, the instant is approximate.
func inZone(wall time.Time, zone *time.Location, name string) (time.Time, error) {
	var t time.Time
	var found []time.Time
	for _, days := range []int{-1, 1} { // the offsets on both sides of any change
		_, seconds := wall.AddDate(0, 0, days).In(zone).Zone()
		t = wall.Add(-time.Duration(seconds) * time.Second).In(zone)
		if n, s := t.Zone(); s == seconds && (name == "" || strings.EqualFold(n, name)) && !slices.ContainsFunc(found, t.Equal) {
			found = append(found, t)
		}
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(found) == 2:
		return found[0], fmt.Errorf("occurred twice, because daylight saving time ended: write %s or %s", found[0].Format(time.RFC3339Nano), found[1].Format(time.RFC3339Nano))
	case name != "":
		return t, fmt.Errorf("has the zone %s, which is unknown or ambiguous here: replace it with an offset such as +08:00", name)
	}
	return t, errors.New("was skipped, because daylight saving time began: add an offset such as +01:00")
}
