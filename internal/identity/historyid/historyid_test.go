package historyid

import "testing"

func TestParseReadsWhatStringWrites(t *testing.T) {
	for _, id := range []ID{{}, {1, 2}, {0, 1}, {1<<64 - 1, 1<<64 - 1}} {
		if got, err := Parse(id.String()); err != nil || got != id {
			t.Errorf("Parse(%q) = %v, %v; want %v", id, got, err, id)
		}
	}
	for _, s := range []string{Query, "1", "1-", "-1", "1-0", "1-2-3", "g-1"} {
		if id, err := Parse(s); err == nil {
			t.Errorf("Parse(%q) = %v; want an error", s, id)
		}
	}
}

func TestOnlyKnownIDsConflict(t *testing.T) {
	for _, c := range []struct {
		a, b ID
		want bool
	}{
		{ID{}, ID{}, false},
		{ID{}, ID{1, 2}, false},
		{ID{1, 2}, ID{}, false},
		{ID{1, 2}, ID{1, 2}, false},
		{ID{1, 2}, ID{1, 3}, true},
		{ID{1, 2}, ID{3, 2}, true},
	} {
		if got := c.a.Conflicts(c.b); got != c.want {
			t.Errorf("%q.Conflicts(%q) = %v; want %v", c.a, c.b, got, c.want)
		}
	}
}
