package mvcc

import "sync/atomic"

// A branch is the part of an inner node that a leaf lacks.
type branch struct {
	nodes [fanout]*node
	// best caches, for each extreme, 1 + the reference of the first live key below the node, or 0.
	// Readers of a View fill it on demand, so writes pay nothing for it. The entries stay valid,
	// because a node that a View shares is never modified, and its copy starts with none.
	best [2]atomic.Uint64
}

// An extreme is an order whose first key a View finds without examining the whole range.
type extreme int

const (
	firstCreated extreme = iota
	lastModified
)

// extreme reports whether o asks only for the first key in one of those orders.
func (o *RangeOptions) extreme() (extreme, bool) {
	switch {
	case o.Limit != 1 || o.filtered():
		return 0, false
	case o.Order == OrderDescend:
		return lastModified, o.SortBy == SortMod
	}
	return firstCreated, o.SortBy == SortCreate
}

// weight returns a number that is lowest for the first record in the order.
func (x extreme) weight(r Record) int64 {
	create, mod, _, _ := r.revisions()
	if x == lastModified {
		return -mod
	}
	return create
}

// find returns the reference of the first key in the order, among the live keys below nd whose ranks
// are in [from, to). There must be such a key. A tie goes to the smaller key. nd must belong to a
// View.
func (x extreme) find(h *history, nd *node, from, to int64) (best uint64) {
	var cache *atomic.Uint64
	if nd.children != nil && from <= 0 && to >= int64(nd.countLive()) {
		cache = &nd.children.best[x]
		if known := cache.Load(); known != 0 {
			return known - 1
		}
	}

	found, lowest := false, int64(0)
	for i := 0; i < int(nd.n) && to > 0; i++ {
		ref, live := nd.refs[i], nd.liveAt(i)
		if live > 0 && live > from {
			if nd.children != nil {
				ref = x.find(h, nd.children.nodes[i], from, to)
			}
			if w := x.weight(h.newest(ref).record()); !found || w < lowest {
				best, lowest, found = ref, w, true
			}
		}
		from, to = from-live, to-live
	}

	if cache != nil {
		cache.Store(best + 1)
	}
	return best
}
