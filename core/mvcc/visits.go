package mvcc

import "bytes"

// Visits estimates how many index entries Range would visit. It takes logarithmic time. The first
// result is the number of entries for which Range must look up a version. The second is the number
// of entries of deleted keys, which are cheap to skip when reading the current revision. Visits
// treats any positive o.Rev as an old revision.
func (v *View) Visits(o RangeOptions) (examined, skipped int64) {
	if len(o.End) == 0 {
		return 1, 0
	}
	page := !o.filtered() && o.SortBy == SortKey
	switch {
	case o.Rev > 0:
		live, deleted := v.Entries(o.Key, o.End)
		return live + deleted, 0
	case o.CountOnly:
		return 0, 0
	case page && o.Limit == 1:
		return 1, 0
	}
	from, to := v.ranks(o.Key, o.End)
	n := to - from
	if n == 0 || !page {
		return n, 0 // see scanAt
	}
	if o.Limit > 0 {
		n = min(n, o.Limit)
	}
	if o.Order == OrderDescend {
		from = to - n
	}
	var first, last iterator
	first.seekRank(v.root, uint64(from))
	last.seekRank(v.root, uint64(from+n-1))
	return n, max(0, first.distance(&last)+1-n)
}

// Entries returns the number of live keys in a range, and an estimate of the number of deleted keys
// in that range that are still in the index. A delete over the range visits both kinds, and a txn
// comparison only the first. Entries takes logarithmic time.
func (v *View) Entries(key, end []byte) (live, deleted int64) {
	if len(end) == 0 {
		return 1, 0
	}
	from, to := v.ranks(key, end)
	return to - from, max(0, v.countItems(key, end)-(to-from))
}

// countItems estimates the number of index entries in [key, end).
func (v *View) countItems(key, end []byte) int64 {
	var first, stop iterator
	switch {
	case isOpenEnd(end):
		stop.seekRank(v.root, v.root.countLive())
	case bytes.Compare(key, end) >= 0:
		return 0
	default:
		stop.seek(v.h, v.root, end)
	}
	first.seek(v.h, v.root, key)
	return first.distance(&stop)
}

// distance estimates the number of items between two iterators. The iterator stop must not precede
// the receiver.
func (it *iterator) distance(stop *iterator) (n int64) {
	for d := range it.depth {
		a, b, height := it.path[d], stop.path[d], it.depth-d
		if a.nd == b.nd {
			n += a.nd.itemsBelow(a.i+1, b.i, height)
		} else {
			n += a.nd.itemsBelow(a.i+1, int(a.nd.n), height) + b.nd.itemsBelow(0, b.i, height)
		}
	}
	a, b := it.path[it.depth], stop.path[it.depth]
	if a.nd != b.nd {
		n += int64(a.nd.n)
	}
	return n + int64(b.i-a.i)
}

// itemsBelow estimates the number of items under nd.children.nodes[from:to]. height is the number of
// levels between nd and the leaves. The tree does not count deleted keys, so the estimate assumes
// that deeper nodes are 3/4 full.
func (nd *node) itemsBelow(from, to, height int) (n int64) {
	each := int64(1)
	for range height - 1 {
		each *= fanout * 3 / 4
	}
	for i := from; i < to; i++ {
		n += max(int64(nd.refs[i]), int64(nd.children.nodes[i].n)*each)
	}
	return n
}
