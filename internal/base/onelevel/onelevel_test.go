package onelevel

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
)

// within returns those of the sorted keys that are in p.
func within(keys []string, p Part) []string {
	from, _ := slices.BinarySearch(keys, p.Key)
	to, _ := slices.BinarySearch(keys, p.End)
	if p.End == noEnd {
		to = len(keys)
	}
	return keys[from:max(from, to)]
}

// split returns the parts, and the cost in keys of finding and reading them.
func split(l Level, whole Part, keys []string) (parts []Part, cost int) {
	const requestCost, firstPage = 256, 512
	l.RequestCost = requestCost
	read := func(from string, limit int64) (Page, bool) {
		rest := within(keys, Part{Key: from, End: whole.End})
		page := Page{rest[:min(len(rest), int(limit))], int64(len(rest))}
		cost += requestCost + len(page.Keys)
		return page, true
	}
	first, _ := read(whole.Key, firstPage)
	parts = l.Split(whole, first, read)
	for _, p := range parts {
		cost++
		if !p.InFolder {
			cost += len(within(keys, p))
		}
	}
	return parts, cost
}

func TestThePartsCoverTheRangeAndKeepSubfoldersApart(t *testing.T) {
	names := []string{"", "a", "a-", "a0", "b", "\x00", "\xff"}
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		name := func() string { return names[rng.IntN(len(names))] }
		l := Level{Separator: []string{"/", "aa", "\xff"}[rng.IntN(3)]}
		var keys []string
		for range 12 {
			folder := name() + l.Separator[:rng.IntN(len(l.Separator)+1)]
			keys = append(keys, folder+name())
			for i := range rng.IntN(600) {
				keys = append(keys, fmt.Sprint(folder, i))
			}
		}
		slices.Sort(keys)
		keys = slices.Compact(keys)
		whole := Part{Key: max("\x00", keys[rng.IntN(2)*rng.IntN(len(keys)/2)]), End: noEnd}
		if rng.IntN(2) == 0 {
			whole.End = keys[len(keys)/2+rng.IntN(len(keys)/2)]
		}

		parts, _ := split(l, whole, keys)
		var got []string
		at := whole.Key
		for _, p := range parts {
			inside := within(keys, p)
			outside := func(key string) bool {
				return l.folderOf(key) != l.folderOf(inside[0]) || l.folderOf(key) == ""
			}
			if p.Key != at || (p.InFolder && slices.ContainsFunc(inside, outside)) {
				t.Fatalf("seed %d: the part %#v follows %q", seed, p, at)
			}
			got, at = append(got, inside...), p.End
		}
		if at != whole.End || !slices.Equal(got, within(keys, whole)) {
			t.Fatalf("seed %d: %#v do not cover %#v", seed, parts, whole)
		}
	}
}

func TestTheCostFollowsTheEntries(t *testing.T) {
	for _, c := range []struct{ files, folders, each, most int }{
		{0, 10, 20000, 4000},
		{1000, 10, 20000, 10000},
		{0, 100, 1000, 30000},
		// Where nothing can be saved, little is wasted.
		{50000, 0, 0, 53000},
		{0, 25000, 2, 53000},
		{0, 1000, 50, 54000},
	} {
		var keys []string
		for i := range c.files {
			keys = append(keys, fmt.Sprintf("/a%06d", i))
		}
		for i := range c.folders * c.each {
			keys = append(keys, fmt.Sprintf("/b%06d/%06d", i/c.each, i))
		}
		if _, cost := split(Level{Prefix: "/", Separator: "/"}, Part{Key: "/", End: "0"}, keys); cost > c.most {
			t.Errorf("%+v: the cost is %d", c, cost)
		}
	}
}
