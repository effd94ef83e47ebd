package interval

import (
	"math/rand/v2"
	"testing"
)

// A union must cover a range exactly when each key of the range is in one of the union's parts.
func TestUnionCoversRangesAcrossParts(t *testing.T) {
	keys := []string{"a", "a\x00", "am", "b", "b\x00", "bm", "c", "c\x00", "cm", "d", "d\x00", "dm", "e", "z"}
	rng := rand.New(rand.NewPCG(1, 2))
	random := func() Range {
		key := []byte{byte('a' + rng.IntN(5))}
		switch rng.IntN(4) {
		case 0:
			return Point(key)
		case 1:
			return From(key)
		}
		return Span(key, []byte{byte('a' + rng.IntN(5))})
	}
	covered := 0
	for range 5000 {
		parts := make([]Range, rng.IntN(5))
		for i := range parts {
			parts[i] = random()
		}
		union, query := Union(parts...), random()
		in := func(key string) bool {
			for _, p := range parts {
				if p.Contains([]byte(key)) {
					return true
				}
			}
			return false
		}
		// An empty range counts as covered if its begin key is covered.
		want := !query.Empty() || in(query.Begin())
		for _, k := range keys {
			if query.Contains([]byte(k)) && !in(k) {
				want = false
			}
			if union.Contains([]byte(k)) != in(k) {
				t.Fatalf("%v: contains %q: %v", parts, k, !in(k))
			}
		}
		if got := union.Covers(query); got != want {
			t.Fatalf("%v covers %v: %v", parts, query, got)
		}
		if want {
			covered++
		}
	}
	if covered < 500 {
		t.Errorf("only %d ranges were covered", covered)
	}
}
