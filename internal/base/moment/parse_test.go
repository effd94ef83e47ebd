package moment

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"
)

func zone(t *testing.T, name string) *time.Location {
	t.Helper()
	l, err := time.LoadLocation(name)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

func TestParseAcceptsWhatPeopleAndProgramsWrite(t *testing.T) {
	want := time.Date(2026, 12, 27, 20, 39, 30, 0, time.UTC)
	now := want.Add(20 * time.Minute).In(zone(t, "America/Chicago"))
	for _, text := range []string{
		"2026-12-27 20:39:30+00:00", "2026-12-27 20:39:30 UTC", "2026-12-27 20:39:30+0000", "2026-12-27T20:39:30+0000",
		"2026-12-27 20:39:30 +00", "2026-12-27 20:39:30Z", "2026-12-27t20:39:30z", " 2026-12-27  14:39:30\n", "2026/12/27 14:39:30",
		"2026-12-28 02:09:30 +05:30", "2026-12-27 17:09:30-0330", "2026-12-27 22:39:30 UTC+2", "2026-12-27T20:39:30,000000000+00:00",
		"2026-12-28 04:39:30 +0800 CST", "2026-12-27 17:39:30 -0300 -03", "2026-12-27 20:39:30 +0000 UTC m=+0.000012",
		"Sun Dec 27 20:39:30 UTC 2026", "Sun Dec 27 02:39:30 PM CST 2026", "Sun 27 Dec 2026 09:39:30 PM CET", "Sun 27 Dec 20:39:30 GMT 2026",
		"Sun, 27 Dec 2026 20:39:30 +0000", "Sun Dec 27 20:39:30 2026 +0000", "Sun 2026-12-27 20:39:30 UTC", "December 27, 2026, 2:39:30\u202fPM",
		"20261227T203930Z", "20261227T203930.000000000Z", "2026-12-27T20:39:30.000000Z", "14:39:30", "14:39:30 CST", "20:39:30 UTC", "05:39:30 JST",
		"today 14:39:30", "@1798403970", "@1798403970.000", "20 minutes ago", "20 Mins Ago", "20min", "20m ago", "19 minutes and 60 seconds ago",
	} {
		if got, err := Parse(text, now); err != nil || !got.Time.Equal(want) {
			t.Errorf("Parse(%q) = %v, %v; want %v", text, got.Time.UTC(), err, want)
		}
	}
	for text, want := range map[string]time.Duration{
		"an hour ago": time.Hour, "1 day, 2 hours ago": 26 * time.Hour, "2 weeks ago": 14 * 24 * time.Hour, "1.5 hrs": 90 * time.Minute, "1h30m": 90 * time.Minute,
	} {
		if got, err := Parse(text, now); err != nil || got.Age != want {
			t.Errorf("Parse(%q) has the age %v, %v; want %v", text, got.Age, err, want)
		}
	}
	if got, err := Parse(Moment{Revision: 7}.String(), now); err != nil || got.Revision != 7 {
		t.Errorf("a printed revision gives %v, %v", got, err)
	}
}

func TestParseNeverGuessesAnInstant(t *testing.T) {
	now := time.Date(2026, 11, 1, 12, 0, 0, 0, zone(t, "America/New_York"))
	for text, want := range map[string]string{
		"2026-11-01 01:30":             "write 2026-11-01T01:30:00-04:00 or 2026-11-01T01:30:00-05:00",
		"01:30":                        "twice",
		"2026-03-08 02:30":             "skipped",
		"2026-10-01 10:00 CST":         "zone CST",
		"Thu Oct  1 10:00:00 IST 2026": "zone IST",
		"2026-07-01 10:00 EST":         "zone EST",
		"01/02/2026 10:00":             "neither",
		"Mon 10:00":                    "neither",
		"2026-02-30":                   "neither",
		"25:00":                        "neither",
		"1 month ago":                  "neither",
		"@1798403970000":               "neither",
		"UTC":                          "neither",
	} {
		if got, err := Parse(text, now); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("Parse(%q) = %v, %v; want an error with %q", text, got, err, want)
		}
	}
	for text, want := range map[string]string{
		"2026-11-01 01:30 EDT": "2026-11-01T05:30:00Z", "2026-11-01 01:30 EST": "2026-11-01T06:30:00Z", "13:00": "2026-10-31T17:00:00Z", "2026-11-01": "2026-11-01T04:00:00Z",
	} {
		if got, err := Parse(text, now); err != nil || got.Time.UTC().Format(time.RFC3339) != want {
			t.Errorf("Parse(%q) = %v, %v; want %s", text, got.Time.UTC(), err, want)
		}
	}
}
