package httpapi

import "testing"

func TestEventIDsAreIntegersThatLuaPrintsExactly(t *testing.T) {
	const restored = 3_100_000_000_042
	for p, want := range map[position]position{
		{42, 0}:                     {42, 0},
		{1, 1}:                      {1, 1},
		{tagUnit - 1, noReplay - 1}: {tagUnit - 1, noReplay - 1},
		{tagUnit, 7}:                {tagUnit, 0},
		{restored, 7}:               {restored, 0},
		{restored, noReplay}:        {42, noReplay},
		{tagUnit, noReplay}:         {0, noReplay},
	} {
		if got, err := parsePosition(p.String()); err != nil || got != want || len(p.String()) > 14 {
			t.Errorf("the ID %s is read as %#v, %v; want %#v and at most 14 digits", p, got, err, want)
		}
	}
}
