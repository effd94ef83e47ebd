package mvcc

import (
	"bytes"
	"encoding/binary"
)

const (
	// fanout is the maximum number of items in a node. It is chosen so that a node fills the Go
	// allocator's 384-byte size class.
	fanout = 28
	// maxHeight bounds the tree's height. A node splits only after at least fanout/2 inserts, so
	// 2^60 inserts build at most 16 levels. The remaining levels allow for the effect of deletions.
	maxHeight = 20
	// tombItem is set in a reference if the key's newest version is a tombstone.
	tombItem = 1 << 63
)

// A node is a node of the copy-on-write B+ tree that maps each key to its newest version.
//
// Full keys are stored only in the records. All keys of a leaf share a prefix, whose length is in
// the skip field. For each key, the leaf stores the four bytes after that prefix, called the key's
// "part". Parts decide nearly every comparison without reading a record, even if all keys start
// with "/registry/". Inner nodes hold the shortest possible separators.
//
// An item takes 12 bytes and has no pointers. Parts and references are in separate arrays, so that
// a search touches few cache lines.
//
// A node whose epoch differs from the tree's epoch is shared with a View and is never modified.
type node struct {
	children *branch // nil in a leaf
	// In an inner node, the keys of children[i] are in [seps[i], seps[i+1]); seps[0] is unused. The
	// slice is replaced, never modified.
	seps  []string
	epoch uint64
	skip  uint32
	n     uint32
	parts [fanout]uint32 // four bytes of each key (leaf) or separator (inner node)
	// In a leaf, refs holds the sequence number of each key's newest version, possibly with
	// tombItem. In an inner node, it holds the number of live keys below each child.
	refs [fanout]uint64
}

// keyPart returns the four bytes of key at offset skip, padded with zeros. If the results for two
// keys differ, they compare in the same order as the keys.
func keyPart[K string | []byte](key K, skip int) uint32 {
	if len(key) <= skip {
		return 0
	}
	var b [4]byte
	copy(b[:], key[skip:])
	return binary.BigEndian.Uint32(b[:])
}

// search returns the position of key in a leaf, or where it would be inserted. The result named
// fits is false if key lacks the leaf's common prefix. That prefix must then be shortened before
// key is inserted.
func (nd *node) search(h *history, key []byte) (pos int, found, fits bool) {
	skip, x := int(nd.skip), keyPart(key, int(nd.skip))
	lo, hi := 0, int(nd.n)
	for lo < hi {
		m := int(uint(lo+hi) >> 1)
		switch p := nd.parts[m]; {
		case p < x:
			lo = m + 1
		case p > x:
			hi = m
		default:
			switch bytes.Compare(h.newest(nd.refs[m]).key(), key) {
			case 0:
				return m, true, true
			case -1:
				lo = m + 1
			default:
				hi = m
			}
		}
	}
	if skip == 0 || nd.n == 0 {
		return lo, false, true
	}
	// The search above is valid only if key starts with the leaf's common prefix. Any record of the
	// leaf contains that prefix.
	prefix := h.newest(nd.refs[min(lo, int(nd.n)-1)]).key()[:skip]
	switch bytes.Compare(key[:min(skip, len(key))], prefix) {
	case 0:
		return lo, false, true
	case -1:
		return 0, false, false
	default:
		return int(nd.n), false, false
	}
}

// childIndex returns the index of the child that covers key.
func (nd *node) childIndex(key []byte) int {
	n := int(nd.n)
	if n == 1 {
		return 0
	}
	skip := int(nd.skip)
	if skip > 0 {
		prefix := nd.seps[1][:skip]
		k := key[:min(skip, len(key))]
		if string(k) < prefix {
			return 0
		}
		if string(k) > prefix {
			return n - 1
		}
	}
	x := keyPart(key, skip)
	lo, hi := 1, n
	for lo < hi { // binary search for the first separator above key
		m := int(uint(lo+hi) >> 1)
		if p := nd.parts[m]; p < x || p == x && nd.seps[m] <= string(key) {
			lo = m + 1
		} else {
			hi = m
		}
	}
	return lo - 1
}

// countLive returns the number of live keys below nd.
func (nd *node) countLive() uint64 {
	var sum uint64
	for _, ref := range nd.refs[:nd.n] {
		if nd.children != nil {
			sum += ref
		} else {
			sum += ref>>63 ^ 1
		}
	}
	return sum
}

// liveAt returns the number of live keys in the item or child at position i.
func (nd *node) liveAt(i int) int64 {
	if nd.children == nil {
		return int64(nd.refs[i]>>63 ^ 1)
	}
	return int64(nd.refs[i])
}

// eachLive visits the live items below nd whose ranks among them are in [from, to). It reports
// false if yield does.
func (nd *node) eachLive(from, to int64, yield func(ref uint64) bool) bool {
	for i := 0; i < int(nd.n) && to > 0; i++ {
		ref, live := nd.refs[i], nd.liveAt(i)
		switch {
		case live == 0 || live <= from:
		case nd.children == nil:
			if !yield(ref) {
				return false
			}
		case !nd.children.nodes[i].eachLive(from, to, yield):
			return false
		}
		from, to = from-live, to-live
	}
	return true
}

// lookup returns the index item of key.
func lookup(h *history, root *node, key []byte) (ref uint64, ok bool) {
	nd := root
	for nd.children != nil {
		nd = nd.children.nodes[nd.childIndex(key)]
	}
	pos, found, _ := nd.search(h, key)
	if !found {
		return 0, false
	}
	return nd.refs[pos], true
}

// rank returns the number of live keys less than key, in O(log n) time.
func rank(h *history, root *node, key []byte) int64 {
	var sum uint64
	nd := root
	for nd.children != nil {
		i := nd.childIndex(key)
		for _, n := range nd.refs[:i] {
			sum += n
		}
		nd = nd.children.nodes[i]
	}
	pos, _, _ := nd.search(h, key)
	for _, ref := range nd.refs[:pos] {
		sum += ref>>63 ^ 1
	}
	return int64(sum)
}

// A step is one level of a path from the root: a node and an index in it.
type step struct {
	nd *node
	i  int
}

// An iterator visits items in key order. The tree must not change while it is in use.
type iterator struct {
	path  [maxHeight]step
	depth int // the leaf is path[depth]
}

// seek positions the iterator at the first item whose key is at least key.
func (it *iterator) seek(h *history, root *node, key []byte) {
	it.depth = 0
	nd := root
	for nd.children != nil {
		i := nd.childIndex(key)
		it.path[it.depth] = step{nd, i}
		it.depth++
		nd = nd.children.nodes[i]
	}
	pos, _, _ := nd.search(h, key)
	it.path[it.depth] = step{nd, pos}
}

// seekRank positions the iterator at the live item that has k live items before it. If there is no
// such item, it positions the iterator at the end.
func (it *iterator) seekRank(root *node, k uint64) {
	it.depth = 0
	nd := root
	for nd.children != nil {
		i := 0
		for i < int(nd.n)-1 && k >= nd.refs[i] {
			k -= nd.refs[i]
			i++
		}
		it.path[it.depth] = step{nd, i}
		it.depth++
		nd = nd.children.nodes[i]
	}
	i := 0
	for ; i < int(nd.n); i++ {
		if nd.refs[i]&tombItem == 0 {
			if k == 0 {
				break
			}
			k--
		}
	}
	it.path[it.depth] = step{nd, i}
}

// next returns the reference of the next item.
func (it *iterator) next() (ref uint64, ok bool) {
	leaf := &it.path[it.depth]
	for leaf.i == int(leaf.nd.n) {
		if !it.nextLeaf() {
			return 0, false
		}
	}
	ref = leaf.nd.refs[leaf.i]
	leaf.i++
	return ref, true
}

func (it *iterator) nextLeaf() bool {
	d := it.depth - 1
	for d >= 0 && it.path[d].i == int(it.path[d].nd.n)-1 {
		d--
	}
	if d < 0 {
		return false
	}
	it.path[d].i++
	for ; d < it.depth; d++ {
		it.path[d+1] = step{it.path[d].nd.children.nodes[it.path[d].i], 0}
	}
	return true
}
