package interval

import "slices"

// A Set is an immutable union of ranges. The zero Set is empty.
type Set struct {
	parts []Range // sorted, neither overlapping nor adjacent
}

// Union returns the set of all keys that are in any of the ranges.
func Union(ranges ...Range) Set {
	sorted := slices.Clone(ranges)
	slices.SortFunc(sorted, Range.compare)
	parts := sorted[:0]
	for _, r := range sorted {
		if r.Empty() {
			continue
		}
		if n := len(parts); n > 0 && (parts[n-1].open || r.begin <= parts[n-1].end) {
			last := &parts[n-1]
			if !last.open && (r.open || r.end > last.end) {
				last.end, last.open = r.end, r.open
			}
			continue
		}
		parts = append(parts, r)
	}
	return Set{slices.Clip(parts)}
}

// Covers reports whether every key of r is in the set. An empty range is covered if its begin key
// is in the set.
func (s Set) Covers(r Range) bool {
	i := s.floor(r.begin)
	if i >= 0 && r.Empty() {
		return s.parts[i].Contains([]byte(r.begin))
	}
	return i >= 0 && s.parts[i].Covers(r)
}

// Contains reports whether key is in the set. It allocates nothing.
func (s Set) Contains(key []byte) bool {
	i := s.floor(string(key))
	return i >= 0 && s.parts[i].Contains(key)
}

// floor returns the index of the last part that begins at or before key, or -1.
func (s Set) floor(key string) int {
	i, found := slices.BinarySearchFunc(s.parts, key, func(r Range, key string) int {
		switch {
		case r.begin < key:
			return -1
		case r.begin > key:
			return 1
		}
		return 0
	})
	if found {
		return i
	}
	return i - 1
}
