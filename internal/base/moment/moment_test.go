package moment

import (
	"strings"
	"testing"
	"time"
)

func TestParse(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 5, 0, 0, time.FixedZone("", 2*3600))
	exact := now.Add(-1234567 * time.Nanosecond)
	for text, want := range map[string]Moment{
		"1234":                 {Revision: 1234},
		"10m":                  {Time: now.Add(-10 * time.Minute)},
		"2d":                   {Time: now.Add(-48 * time.Hour)},
		"14:00":                {Time: now.Add(-5 * time.Minute)},
		"2026-03-01T12:00:00Z": {Time: now.Add(-5 * time.Minute)},
		Format(exact):          {Time: exact},
	} {
		got, err := Parse(text, now)
		if err != nil || got.Revision != want.Revision || !got.Time.Equal(want.Time) {
			t.Errorf("Parse(%q) = %v, %v; want %v", text, got, err, want)
		}
	}
}

func TestParseRefusesUnclearInput(t *testing.T) {
	now := time.Date(2026, 3, 1, 14, 5, 0, 0, time.UTC)
	for _, c := range []struct{ text, want string }{
		{"0", "not a revision"},
		{"-5", "not a revision"},
		{"99999999999999999999", "not a revision"},
		{"", "neither"},
		{"1.5", "neither"},
		{"yesterday", "neither"},
		{"0001-01-01", "neither"},
		{"2026-03-02", "future"},
	} {
		if got, err := Parse(c.text, now); err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("Parse(%q) = %v, %v; want an error with %q", c.text, got, err, c.want)
		}
	}
}
