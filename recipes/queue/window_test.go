package queue

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/sdk"
)

func look(letters string) (kvs []sdk.KV) {
	for _, c := range letters {
		kvs = append(kvs, sdk.KV{Key: string(c)})
	}
	return kvs
}

func letters(lanes ...[]sdk.KV) (s string) {
	for _, lane := range lanes {
		for _, kv := range lane {
			s += kv.Key
		}
		s += " "
	}
	return strings.TrimSpace(s)
}

func TestWindowKeepsUntriedItems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var w window
		take := func(n int, fresh, want string) pick {
			t.Helper()
			p := w.take(n, look(fresh))
			if got := letters(p.lanes...); got != want {
				t.Fatalf("picked %q, want %q", got, want)
			}
			return p
		}
		w.recordResult(take(2, "abcdefg", "ace bdf"), look("cedf"), 0, 2)
		old := take(1, "", "cde")
		<-time.After(time.Millisecond)
		take(1, "defghij", "def")
		w.recordResult(old, look("de"), 0, 1)
		w.recordResult(take(1, "", "ghi"), nil, 3, 0)
		take(1, "", "")
		w.recordResult(take(1, "abc", "abc"), look("c"), 1, 1)
		<-time.After(101 * time.Millisecond)
		take(1, "", "")
	})
}

func TestWindowSpreadsUnderContention(t *testing.T) {
	var w window
	for _, want := range []int{1, 3, 7, 15, 31, 63, 127, 128, 128} {
		w.recordResult(pick{}, nil, 1, 1)
		if w.spread != want {
			t.Fatalf("spread %d, want %d", w.spread, want)
		}
	}
	for range 1000 {
		w.recordResult(pick{}, nil, 0, 1)
	}
	if w.spread != 0 {
		t.Fatalf("spread %d without competition", w.spread)
	}
	w.spread = 1
	seen := map[string]bool{}
	for range 1000 {
		p := w.take(2, look("abcdefgh"))
		seen[letters(append(p.lanes, w.kvs)...)] = true
	}
	want := []string{"ace bdf gh", "ace bdg fh", "acf bdg eh", "acf beg dh", "adf beg ch", "adf ceg bh", "bdf ceg ah"}
	if got := slices.Sorted(maps.Keys(seen)); !slices.Equal(got, want) {
		t.Errorf("picked and remaining items = %q, want %q", got, want)
	}
}
