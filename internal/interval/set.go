package interval

import "slices"

// Set is a union of ranges that asks whether it covers another range whole, however many of its parts that takes.
// It never changes. The zero Set covers nothing.
type Set struct {
	parts []Range // in order, with keys between each two
}

// Union is the set of all keys that are in any of the ranges.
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

// Covers reports whether every key of r is in the set. An empty range is covered where it begins.
func (s Set) Covers(r Range) bool {
	i := s.before(r.begin)
	if i >= 0 && r.Empty() {
		return s.parts[i].Contains([]byte(r.begin))
	}
	return i >= 0 && s.parts[i].Covers(r)
}

// Contains reports whether key is in the set. It allocates nothing.
func (s Set) Contains(key []byte) bool {
	i := s.before(string(key))
	return i >= 0 && s.parts[i].Contains(key)
}

// before is the last part that begins at or before key, -1 if there is none.
func (s Set) before(key string) int {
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
