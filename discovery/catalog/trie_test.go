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

func TestOrderDoesNotDependOnFormerSize(t *testing.T) {
	var small, shrunk trie[int]
	e := new(edit)
	for i := range 3 * maxSmall {
		before := shrunk
		shrunk.set(new(edit), strconv.Itoa(i), i)
		if got := maps.Collect(before.all()); len(got) != i || len(maps.Collect(shrunk.all())) != i+1 {
			t.Fatalf("adding key %d left the previous version with %v", i, got)
		}
	}
	for i := range 3 * maxSmall {
		if i < maxSmall {
			small.set(e, strconv.Itoa(i), i)
		} else {
			shrunk.remove(e, strconv.Itoa(i))
		}
	}
	order := func(t trie[int]) (values []int) {
		for _, v := range t.all() {
			values = append(values, v)
		}
		return values
	}
	if small.root != nil || !slices.Equal(order(small), order(shrunk)) {
		t.Errorf("got %v and %v", order(small), order(shrunk))
	}
}
