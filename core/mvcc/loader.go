package mvcc

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/musterhq/muster/internal/base/simbug"
)

// ErrCorrupt means that the loaded data is invalid. Use another checkpoint or snapshot.
var ErrCorrupt = errors.New("mvcc: stored data is corrupt")

// A Loader builds a Store from a checkpoint or from the key bucket of an etcd snapshot. Call Add
// for every record in revision order, then call Finish once.
type Loader struct {
	s         *Store
	main, sub int64  // revision of the last record
	prefix    []byte // common prefix of all keys so far
	started   bool
}

// NewLoader returns an empty Loader.
func NewLoader() *Loader { return &Loader{s: New()} }

// SetChunkSize calls SetChunkSize on the store being loaded.
func (l *Loader) SetChunkSize(n int) { l.s.SetChunkSize(n) }

// Add appends one record at revision main.sub. The argument r is the encoded KeyValue; Add copies
// it. Revisions must increase from call to call. If r is empty, Add only raises the store's
// revision. Such a record is written by etcdutl to bump the revision of a restored snapshot.
func (l *Loader) Add(main, sub int64, tombstone bool, r []byte) error {
	if main < l.main || main == l.main && (sub <= l.sub && l.started) || main <= 0 || sub < 0 || sub >= jumpFlag {
		return fmt.Errorf("%w: revision %d.%d after %d.%d", ErrCorrupt, main, sub, l.main, l.sub)
	}
	l.main, l.sub, l.started = main, sub, true
	if len(r) == 0 {
		return nil
	}
	kv, err := decodeForeign(r)
	if err != nil {
		return fmt.Errorf("%w: record %d.%d: %w", ErrCorrupt, main, sub, err)
	}
	if tombstone {
		// For a deletion, etcd stores only the key.
		kv = KV{Key: kv.Key, ModRevision: main, Origin: kv.Origin}
	} else if kv.ModRevision != main || kv.Version <= 0 || kv.CreateRevision <= 0 || kv.CreateRevision > main {
		return fmt.Errorf("%w: record %d.%d has inconsistent fields: mod_revision %d, create_revision %d, version %d",
			ErrCorrupt, main, sub, kv.ModRevision, kv.CreateRevision, kv.Version)
	}
	h := &l.s.h
	if h.next == 1 {
		l.prefix = slices.Clone(kv.Key)
	} else {
		l.prefix = l.prefix[:commonPrefix(l.prefix, kv.Key)]
	}
	_, e := h.append(&kv, sub, tombstone, 0, 0)
	l.s.written += e.charge()
	return nil
}

// Finish returns the store at revision rev, compacted at compactRev. A compactRev of -1 means that
// the store was never compacted. As in etcd, rev is raised to at least compactRev and at least the
// newest record's revision. Records that are obsolete at compactRev are freed. The Loader cannot be
// used afterwards.
func (l *Loader) Finish(rev, compactRev int64) (*Store, error) {
	s := l.s
	if s == nil {
		return nil, errors.New("mvcc: this Loader has already finished; create a new Loader")
	}
	l.s = nil
	s.rev = max(rev, compactRev, l.main, 1)
	if simbug.On(simbug.RevisionFalls) {
		s.rev = 1
		s.h.each(position{}, func(_ position, _ uint64, e entry) bool {
			if !e.tombstone() {
				s.rev = e.main()
			}
			return true
		})
	}
	s.compactRev = max(compactRev, -1)
	s.physical.done, s.physical.target = s.compactRev, s.compactRev

	items := make([]sortItem, 0, s.h.next-1)
	s.h.each(position{}, func(_ position, seq uint64, e entry) bool {
		if e.tombstone() {
			seq |= tombItem
		}
		depth := len(l.prefix)
		items = append(items, sortItem{part: keyPart8(e.key(), depth), ref: seq, depth: uint32(depth)})
		return true
	})
	sortByPart(&s.h, items, len(l.prefix))
	items = s.linkVersions(items)
	s.computeReleased()
	s.index.build(&s.h, items)
	s.live = int64(s.index.root.countLive())
	s.physical.state = sweeping
	for s.CompactStep(math.MaxInt) {
	}
	return s, nil
}

// A sortItem represents one record while the records are sorted by key.
type sortItem struct {
	part    uint64 // eight bytes of the key
	ref     uint64
	depth   uint32 // offset in the key of the eight bytes held in part
	sameKey bool   // same key as the previous item
}

// linkVersions links the versions of each key, which are adjacent in items, and marks obsolete
// versions as dead. It returns the newest version of each key, reusing the memory of items.
func (s *Store) linkVersions(items []sortItem) []sortItem {
	h := &s.h
	n := 0
	var before uint64
	for i, it := range items {
		newest := i+1 == len(items) || !items[i+1].sameKey
		if it.sameKey || it.ref&tombItem != 0 {
			p, ok := h.locate(it.ref &^ tombItem)
			if !ok {
				panic("mvcc: cannot find a loaded record")
			}
			e := h.chunkAt(p.chunk).entry(p.i)
			main := e.main()
			if it.sameKey {
				e.setPrev(before)
				if e.hasJump() {
					e.setJump(h.newestAbove(levelOf(it.ref&^tombItem), before))
				}
				if main <= s.compactRev {
					if p, ok := h.locate(before); ok {
						h.markDead(p)
					}
				}
			}
			if e.tombstone() && main < s.compactRev {
				h.markDead(p)
				newest = false // do not index a key whose newest version is a dead tombstone
			}
		}
		before = it.ref &^ tombItem
		if newest {
			items[n] = it
			n++
		}
	}
	return items[:n]
}

// computeReleased stores in each entry the bytes that a compaction at its revision would release.
func (s *Store) computeReleased() {
	h := &s.h
	h.each(position{}, func(_ position, _ uint64, e entry) bool {
		var old entry
		if prev := e.prev(); prev != 0 {
			old, _ = h.find(prev)
		}
		s.releasable += releasedBy(e.charge(), e.tombstone(), old)
		e.setReleased(s.releasable)
		return true
	})
	if e, ok := h.entryBefore(h.seekRev(s.compactRev + 1)); ok {
		s.released = e.released()
	}
}

// keyPart8 returns the eight bytes of key at offset skip, padded with zeros.
func keyPart8(key []byte, skip int) uint64 {
	if len(key) <= skip {
		return 0
	}
	var b [8]byte
	copy(b[:], key[skip:])
	return binary.BigEndian.Uint64(b[:])
}

// sortByPart sorts items by key, then by sequence number, and sets sameKey. All keys share their
// first depth bytes, and each item's part field holds the next eight bytes.
//
// Records are stored in revision order, so reading them in key order misses the CPU cache. Sorting
// by the part field reads no records; further key bytes are fetched only to break ties.
func sortByPart(h *history, items []sortItem, depth int) {
	slices.SortFunc(items, func(a, b sortItem) int {
		if a.part != b.part {
			return cmp.Compare(a.part, b.part)
		}
		return cmp.Compare(a.ref&^tombItem, b.ref&^tombItem)
	})
	for len(items) > 0 {
		n := 1
		for n < len(items) && items[n].part == items[0].part {
			n++
		}
		if n > 1 {
			sortTies(h, items[:n], depth)
		}
		items = items[n:]
	}
}

// sortTies sorts items whose keys have the same eight bytes at depth. The items must be ordered by
// sequence number.
func sortTies(h *history, items []sortItem, depth int) {
	first := h.newest(items[0].ref).key()
	common, equal := len(first), true
	for _, it := range items[1:] {
		key := h.newest(it.ref).key()
		n := commonPrefix(first, key)
		common, equal = min(common, n), equal && n == len(first) && n == len(key)
	}
	switch {
	case equal: // versions of one key, already in order
		for i := range items[1:] {
			items[i+1].sameKey = true
		}
	case len(items) > 16 && common > depth:
		for i := range items {
			items[i].part, items[i].depth = keyPart8(h.newest(items[i].ref).key(), common), uint32(common)
		}
		sortByPart(h, items, common)
	default:
		key := func(it sortItem) []byte { return h.newest(it.ref).key() }
		slices.SortFunc(items, func(a, b sortItem) int {
			if c := bytes.Compare(key(a), key(b)); c != 0 {
				return c
			}
			return cmp.Compare(a.ref&^tombItem, b.ref&^tombItem)
		})
		for i := range items[1:] {
			items[i+1].sameKey = bytes.Equal(key(items[i]), key(items[i+1]))
		}
	}
}

// build bulk-loads the tree from items in key order, leaving each node nearly full.
func (t *tree) build(h *history, items []sortItem) {
	const fill = fanout * 7 / 8
	if len(items) == 0 {
		return
	}
	var level []*node
	var seps []string // seps[i] is the separator key before the node level[i]
	var last []byte   // last key of the previous leaf
	for i := range evenSpans(len(items), fill) {
		nd := &node{epoch: t.epoch}
		for k, it := range items[i.lo:i.hi] {
			nd.refs[k] = it.ref
		}
		nd.n = uint32(i.hi - i.lo)
		nd.skip = uint32(nd.prefixLen(h))
		for k, it := range items[i.lo:i.hi] {
			if nd.skip >= it.depth && nd.skip <= it.depth+4 { // the needed key bytes are in it.part
				nd.parts[k] = uint32(it.part << (8 * (nd.skip - it.depth)) >> 32)
			} else {
				nd.parts[k] = keyPart(h.newest(it.ref).key(), int(nd.skip))
			}
		}
		sep := ""
		if i.lo > 0 {
			sep = separator(last, h.newest(nd.refs[0]).key())
		}
		last = h.newest(nd.refs[nd.n-1]).key()
		level, seps = append(level, nd), append(seps, sep)
	}
	for len(level) > 1 {
		var up []*node
		var upSeps []string
		for i := range evenSpans(len(level), fill) {
			nd := &node{
				epoch: t.epoch, children: new(branch), n: uint32(i.hi - i.lo), seps: slices.Clone(seps[i.lo:i.hi]),
			}
			for k, child := range level[i.lo:i.hi] {
				nd.children.nodes[k], nd.refs[k] = child, child.countLive()
			}
			nd.rebuildSepParts()
			up, upSeps = append(up, nd), append(upSeps, seps[i.lo])
		}
		level, seps = up, upSeps
	}
	t.root = level[0]
}

type span struct{ lo, hi int }

// evenSpans divides [0, n) into spans of nearly equal length. No span is longer than size.
func evenSpans(n, size int) func(yield func(span) bool) {
	k := (n + size - 1) / size
	return func(yield func(span) bool) {
		for i := range k {
			if !yield(span{i * n / k, (i + 1) * n / k}) {
				return
			}
		}
	}
}
