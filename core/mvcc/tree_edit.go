package mvcc

import "slices"

// tree is the writable form of the index. It is copy-on-write: nodes of the current epoch are
// modified in place, and older nodes are copied before they are modified.
type tree struct {
	root  *node
	epoch uint64
	// path is the path of the last seek. All its nodes are writable.
	path  [maxHeight]step
	depth int
}

func newTree() tree { return tree{root: &node{epoch: 1}, epoch: 1} }

// freeze returns the root and makes all existing nodes immutable, in O(1) time.
func (t *tree) freeze() *node {
	t.epoch++
	return t.root
}

func (t *tree) writable(nd *node) *node {
	if nd.epoch == t.epoch {
		return nd
	}
	c := *nd
	c.epoch = t.epoch
	if nd.children != nil {
		c.children = &branch{nodes: nd.children.nodes}
	}
	return &c
}

// seek descends to the leaf for key, making every node on the path writable.
func (t *tree) seek(h *history, key []byte) (leaf *node, pos int, found, fits bool) {
	t.root = t.writable(t.root)
	leaf, t.depth = t.root, 0
	for leaf.children != nil {
		i := leaf.childIndex(key)
		child := leaf.children.nodes[i]
		if child.epoch != t.epoch {
			child = t.writable(child)
			leaf.children.nodes[i] = child
		}
		t.path[t.depth] = step{leaf, i}
		t.depth++
		leaf = child
	}
	pos, found, fits = leaf.search(h, key)
	return leaf, pos, found, fits
}

// addLive adds d to the live key counts on the path of the last seek.
func (t *tree) addLive(d int) {
	for _, s := range t.path[:t.depth] {
		s.nd.refs[s.i] += uint64(d)
	}
}

// insert adds a new live key at the position that seek returned. Its record must already be stored.
func (t *tree) insert(h *history, leaf *node, pos int, fits bool, key []byte, ref uint64) {
	if leaf.n < fanout {
		leaf.put(h, pos, fits, key, ref)
		t.addLive(+1)
		return
	}
	right := &node{epoch: t.epoch}
	if pos == fanout {
		// Keys are probably being inserted in ascending order, so leave this leaf full and start a
		// new one. Guess the new leaf's common prefix from the last two keys.
		last := h.newest(leaf.refs[fanout-1]).key()
		right.skip = uint32(commonPrefix(last, key))
		right.parts[0], right.refs[0], right.n = keyPart(key, int(right.skip)), ref, 1
	} else {
		copy(right.parts[:], leaf.parts[fanout/2:])
		right.n = uint32(copy(right.refs[:], leaf.refs[fanout/2:]))
		leaf.n = fanout / 2
		right.skip = leaf.skip
		leaf.extendSkip(h)
		right.extendSkip(h)
		half, at := leaf, pos
		if pos > fanout/2 {
			half, at = right, pos-fanout/2
		}
		half.put(h, at, fits && half.sharesPrefix(h, key), key, ref)
	}
	sep := separator(h.newest(leaf.refs[leaf.n-1]).key(), h.newest(right.refs[0]).key())
	t.insertSibling(leaf, right, sep)
}

// insertSibling inserts the node "right" directly after the node "left", which must be the leaf
// that seek returned. It updates the live key counts of their ancestors.
func (t *tree) insertSibling(left, right *node, sep string) {
	for d := t.depth - 1; d >= 0; d-- {
		nd, i := t.path[d].nd, t.path[d].i
		nd.refs[i] = left.countLive()
		if nd.n < fanout {
			nd.insertChild(i+1, right, sep)
			for _, s := range t.path[:d] {
				s.nd.refs[s.i]++
			}
			return
		}
		up := &node{epoch: t.epoch, children: new(branch)}
		if i+1 == fanout {
			up.children.nodes[0], up.refs[0], up.n = right, right.countLive(), 1
			up.seps = make([]string, 1)
			left, right = nd, up
			continue
		}
		const m = fanout / 2
		up.n = uint32(copy(up.children.nodes[:], nd.children.nodes[m:]))
		copy(up.refs[:], nd.refs[m:])
		up.seps = slices.Clone(nd.seps[m:])
		promoted := up.seps[0]
		nd.n = m
		clear(nd.children.nodes[m:])
		nd.seps = slices.Clone(nd.seps[:m])
		if i+1 <= m {
			nd.insertChild(i+1, right, sep)
			up.rebuildSepParts()
		} else {
			up.insertChild(i+1-m, right, sep)
			nd.rebuildSepParts()
		}
		left, right, sep = nd, up, promoted
	}
	root := &node{epoch: t.epoch, children: new(branch), n: 2, seps: []string{"", sep}}
	root.children.nodes[0], root.children.nodes[1] = left, right
	root.refs[0], root.refs[1] = left.countLive(), right.countLive()
	root.rebuildSepParts()
	t.root = root
}

// remove deletes the item that seek found. The item must be a tombstone, so the counts of live keys
// do not change.
func (t *tree) remove(h *history, leaf *node, pos int) {
	copy(leaf.parts[pos:], leaf.parts[pos+1:leaf.n])
	copy(leaf.refs[pos:], leaf.refs[pos+1:leaf.n])
	leaf.n--
	for d := t.depth - 1; d >= 0; d-- {
		nd, i := t.path[d].nd, t.path[d].i
		child := nd.children.nodes[i]
		switch {
		case child.n == 0:
			nd.removeChild(i)
			continue
		case child.n >= fanout/4:
			return
		case i+1 < int(nd.n) && child.n+nd.children.nodes[i+1].n <= fanout*3/4:
		case i > 0 && child.n+nd.children.nodes[i-1].n <= fanout*3/4:
			i--
		default:
			return
		}
		left := t.writable(nd.children.nodes[i])
		nd.children.nodes[i] = left
		left.absorb(h, nd.children.nodes[i+1], nd.seps[i+1])
		nd.refs[i] += nd.refs[i+1]
		nd.removeChild(i + 1)
	}
	for t.root.children != nil && t.root.n <= 1 {
		if t.root.n == 0 {
			t.root = &node{epoch: t.epoch}
			return
		}
		t.root = t.root.children.nodes[0]
	}
}

// put inserts an item into a leaf that is not full.
func (nd *node) put(h *history, pos int, fits bool, key []byte, ref uint64) {
	switch {
	case nd.n == 0:
		nd.skip = 0
	case !fits:
		nd.setSkip(h, commonPrefix(key, h.newest(nd.refs[0]).key()[:nd.skip]))
	}
	copy(nd.parts[pos+1:], nd.parts[pos:nd.n])
	copy(nd.refs[pos+1:], nd.refs[pos:nd.n])
	nd.parts[pos], nd.refs[pos] = keyPart(key, int(nd.skip)), ref
	nd.n++
}

// sharesPrefix reports whether key has the leaf's common prefix.
func (nd *node) sharesPrefix(h *history, key []byte) bool {
	return commonPrefix(key, h.newest(nd.refs[0]).key()[:nd.skip]) == int(nd.skip)
}

// prefixLen returns the length of the longest prefix that a leaf's keys share.
func (nd *node) prefixLen(h *history) int {
	if nd.n < 2 {
		return 0
	}
	return commonPrefix(h.newest(nd.refs[0]).key(), h.newest(nd.refs[nd.n-1]).key())
}

// extendSkip raises nd.skip to the length of the leaf's common prefix. The existing nd.parts must
// be valid.
func (nd *node) extendSkip(h *history) {
	if p := nd.prefixLen(h); p > int(nd.skip) {
		nd.setSkip(h, p)
	}
}

// rebuildParts recomputes nd.skip and nd.parts for a leaf. The existing parts may be invalid.
func (nd *node) rebuildParts(h *history) { nd.setSkip(h, nd.prefixLen(h)) }

// setSkip sets the length of the common prefix and recomputes nd.parts.
func (nd *node) setSkip(h *history, skip int) {
	nd.skip = uint32(skip)
	for i, ref := range nd.refs[:nd.n] {
		nd.parts[i] = keyPart(h.newest(ref).key(), skip)
	}
}

// absorb appends the items of nd's right sibling to nd. sep is the separator between the two nodes.
func (nd *node) absorb(h *history, right *node, sep string) {
	n := int(nd.n)
	copy(nd.refs[n:], right.refs[:right.n])
	nd.n += right.n
	if nd.children == nil {
		nd.rebuildParts(h)
		return
	}
	copy(nd.children.nodes[n:], right.children.nodes[:right.n])
	nd.seps = slices.Concat(nd.seps[:n], []string{sep}, right.seps[1:])
	nd.rebuildSepParts()
}

// insertChild inserts a child and its separator into an inner node that is not full.
func (nd *node) insertChild(i int, child *node, sep string) {
	copy(nd.children.nodes[i+1:], nd.children.nodes[i:nd.n])
	copy(nd.refs[i+1:], nd.refs[i:nd.n])
	nd.children.nodes[i], nd.refs[i] = child, child.countLive()
	nd.seps = slices.Concat(nd.seps[:i], []string{sep}, nd.seps[i:])
	nd.n++
	nd.rebuildSepParts()
}

func (nd *node) removeChild(i int) {
	copy(nd.children.nodes[i:], nd.children.nodes[i+1:nd.n])
	copy(nd.refs[i:], nd.refs[i+1:nd.n])
	nd.n--
	nd.children.nodes[nd.n] = nil
	nd.seps = slices.Concat(nd.seps[:i], nd.seps[i+1:])
	nd.rebuildSepParts()
}

// rebuildSepParts recomputes nd.skip and nd.parts for an inner node from its separators.
func (nd *node) rebuildSepParts() {
	nd.skip = 0
	if nd.n < 2 {
		return
	}
	// Skip a common prefix only if there are at least two separators. With one, the prefix would be
	// the whole separator, and no bytes would remain for nd.parts.
	if nd.n > 2 {
		nd.skip = uint32(commonPrefix(nd.seps[1], nd.seps[nd.n-1]))
	}
	for i := 1; i < int(nd.n); i++ {
		nd.parts[i] = keyPart(nd.seps[i], int(nd.skip))
	}
}

// separator returns the shortest s with left < s <= right.
func separator(left, right []byte) string { return string(right[:commonPrefix(left, right)+1]) }

func commonPrefix[A, B string | []byte](a A, b B) int {
	n := min(len(a), len(b))
	for i := range n {
		if a[i] != b[i] {
			return i
		}
	}
	return n
}
