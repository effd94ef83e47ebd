package interval

// Intersect returns the keys that are in both ranges.
func (r Range) Intersect(o Range) Range {
	r.begin = max(r.begin, o.begin)
	if !o.open && (r.open || o.end < r.end) {
		r.end, r.open = o.end, false
	}
	return r
}

// Within returns the parts of r that are in the set, in order.
func (s Set) Within(r Range) (parts []Range) {
	for _, p := range s.parts {
		if p = p.Intersect(r); !p.Empty() {
			parts = append(parts, p)
		}
	}
	return parts
}
