package catalog

import (
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"
)

func TestKeysThatShareABucketAreKeptApartInEveryVersion(t *testing.T) {
	var keys []string
	for i := 0; len(keys) < 12; i++ {
		if key := strconv.Itoa(i); hash(key)%(fanout*fanout/2) == 0 {
			keys = append(keys, key)
		}
	}
	var now trie[int]
	want, rnd := map[string]int{}, rand.New(rand.NewPCG(1, 1))
	for round := range 100 {
		old, had, e := now, maps.Clone(want), new(edit)
		for range 2 {
			put, removed := keys[rnd.IntN(len(keys))], keys[rnd.IntN(len(keys))]
			now.remove(e, removed)
			now.set(e, put, round)
			delete(want, removed)
			want[put] = round
		}
		if !maps.Equal(maps.Collect(old.all()), had) || now.n != len(want) || !slices.Equal(now.sortedKeys(), slices.Sorted(maps.Keys(want))) {
			t.Fatalf("went from %v to %v, want from %v to %v", maps.Collect(old.all()), maps.Collect(now.all()), had, want)
		}
		for _, key := range keys {
			if got, _ := now.get(key); got != want[key] {
				t.Fatalf("%s has %d, want %d", key, got, want[key])
			}
		}
	}
}
