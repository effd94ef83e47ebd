package consul

import (
	"hash/maphash"
	"sync"
)

// rangeIndexes gives prefixes and missing keys an index that changes only when their content does.
//
// Consul derives such an index from the tombstones of deleted keys, which a listing does not show.
// The index here is the revision at which this agent first saw the content. The range had that
// content at that revision, so every agent can serve a blocking query from it.
type rangeIndexes struct {
	mu   sync.Mutex
	seen map[uint64]seenRange // by the hash of the range, whose key may be long
}

// rangeContent identifies the content of a range. If the newest key is the same, no key was added
// or changed, and if the number of keys is also the same, none was deleted.
type rangeContent struct {
	history string
	count   int
	newest  int64
	scope   uint64 // a hash of the part that was read, or 0 for the whole range
}

type seenRange struct {
	content rangeContent
	// first and last are the lowest and highest index at which the content was read.
	first, last int64
}

// maxSeenRanges limits the memory of a rangeIndexes. A forgotten range only gets a higher index.
const maxSeenRanges = maxRequests

var rangeSeed = maphash.MakeSeed()

// observe records that k had the given content at index, and returns the index to report.
func (x *rangeIndexes) observe(k keyRange, content rangeContent, index int64) int64 {
	id := maphash.Comparable(rangeSeed, k)
	x.mu.Lock()
	defer x.mu.Unlock()
	old, known := x.seen[id]
	switch {
	case known && old.content == content:
		x.seen[id] = seenRange{content, old.first, max(old.last, index)}
		return old.first
	case known && old.content.history == content.history && index < old.last:
		return index // from a lagging member, or overtaken by another read
	case x.seen == nil:
		x.seen = map[uint64]seenRange{}
	case !known && len(x.seen) >= maxSeenRanges:
		for other := range x.seen {
			delete(x.seen, other)
			break
		}
	}
	x.seen[id] = seenRange{content, index, index}
	return index
}

// supersede records that k had changed to the given content by index, so that observe reports no
// lower index from now on. It does not add k: a range that is not known gets a current index anyway.
func (x *rangeIndexes) supersede(k keyRange, content rangeContent, index int64) {
	id := maphash.Comparable(rangeSeed, k)
	x.mu.Lock()
	defer x.mu.Unlock()
	switch old, known := x.seen[id]; {
	case !known:
	case old.content == content:
		x.seen[id] = seenRange{content, max(old.first, index), max(old.last, index)}
	case old.content.history != content.history || index >= old.last:
		x.seen[id] = seenRange{content, index, index}
	}
}
