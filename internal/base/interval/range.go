package interval

// Range is a set of consecutive keys: [begin, end), or [begin, ∞) when open. The zero Range is
// empty. Ranges are comparable with ==.
type Range struct {
	begin string
	end   string // exclusive upper bound; unused if the range is unbounded
	open  bool   // no upper end
}

// Point returns the range that holds only key.
func Point(key []byte) Range {
	// No byte string sorts between key and key+"\x00", so the half-open range between those two
	// holds exactly one key.
	b := make([]byte, len(key)+1)
	copy(b, key)
	s := string(b)
	return Range{begin: s[:len(key)], end: s}
}

// Span returns the range [begin, end), which is empty if begin >= end.
func Span(begin, end []byte) Range { return Range{begin: string(begin), end: string(end)} }

// From returns the range of all keys >= begin.
func From(begin []byte) Range { return Range{begin: string(begin), open: true} }

// Prefix returns the range of all keys with the prefix p.
func Prefix(p []byte) Range {
	for i := len(p) - 1; i >= 0; i-- {
		if p[i] < 0xff {
			end := append([]byte(nil), p[:i+1]...)
			end[i]++
			return Span(p, end)
		}
	}
	return From(p)
}

// Of converts the key and range_end of an etcd request to a Range. An empty end selects only the
// given key, and the end "\x00" selects all keys >= key.
func Of(key, end []byte) Range {
	switch {
	case len(end) == 0:
		return Point(key)
	case len(end) == 1 && end[0] == 0:
		return From(key)
	default:
		return Span(key, end)
	}
}

// Begin returns the first key of the range.
func (r Range) Begin() string { return r.begin }

// End returns the exclusive upper bound. ok is false if the range is unbounded.
func (r Range) End() (end string, ok bool) { return r.end, !r.open }

// Empty reports whether r contains no keys.
func (r Range) Empty() bool { return !r.open && r.begin >= r.end }

// Contains reports whether key is in r. It allocates nothing.
func (r Range) Contains(key []byte) bool {
	return string(key) >= r.begin && (r.open || string(key) < r.end)
}

// Overlaps reports whether r and o have a key in common.
func (r Range) Overlaps(o Range) bool {
	return !r.Empty() && !o.Empty() && (o.open || r.begin < o.end) && (r.open || o.begin < r.end)
}

// Covers reports whether every key of o is in r. Every range covers an empty o.
func (r Range) Covers(o Range) bool {
	if o.Empty() {
		return true
	}
	return r.begin <= o.begin && (r.open || (!o.open && o.end <= r.end))
}

// compare orders ranges by begin, then by end, with unbounded ranges last.
func (r Range) compare(o Range) int {
	switch {
	case r.begin != o.begin:
		return less(r.begin < o.begin)
	case r.open != o.open:
		return less(o.open)
	case r.open || r.end == o.end:
		return 0
	default:
		return less(r.end < o.end)
	}
}

func less(b bool) int {
	if b {
		return -1
	}
	return 1
}
