package mvcc

import (
	"encoding/binary"
	"math/bits"
	"slices"
	"sort"
)

const (
	// chunkSize is the maximum size of a chunk, unless it holds a single larger record.
	chunkSize = 1 << 20
	// minChunk is the initial capacity of the tail, the chunk being appended to. The capacity
	// doubles up to chunkSize, so that a small store uses little memory.
	minChunk = 4 << 10

	// headerSize is the size of the header that precedes each Record in a chunk:
	//
	//	prev     8 bytes  sequence number of the version this one replaced, or 0
	//	released 8 bytes  total bytes that a compaction at this revision releases; see Store
	//	sub      4 bytes  sub-revision, with two flags in the top bits
	//	jump     8 bytes  only with jumpFlag: sequence number of an older version; see versionAt
	headerSize = 20
	jumpSize   = 8
	tombFlag   = 1 << 31 // a tombstone
	jumpFlag   = 1 << 30

	// jumpLevel is the lowest skip-list level whose versions have a jump link. One version in eight
	// has such a link.
	jumpLevel = 3

	// recordOverhead is the number of bytes that each version counts against the quota in addition
	// to its encoded size. It approximates the size of the version's header, offset and index item.
	// It must never change, because all replicas must agree exactly on when the quota is reached.
	recordOverhead = 48
)

// An entry is a header followed by a Record.
type entry []byte

func (e entry) prev() uint64        { return binary.LittleEndian.Uint64(e) }
func (e entry) released() int64     { return int64(binary.LittleEndian.Uint64(e[8:])) }
func (e entry) tombstone() bool     { return binary.LittleEndian.Uint32(e[16:])&tombFlag != 0 }
func (e entry) hasJump() bool       { return e[19]&(jumpFlag>>24) != 0 }
func (e entry) sub() int64          { return int64(binary.LittleEndian.Uint32(e[16:]) &^ (tombFlag | jumpFlag)) }
func (e entry) key() []byte         { return e.record().Key() }
func (e entry) main() int64         { return e.record().ModRevision() }
func (e entry) charge() int64       { return int64(len(e.record())) + recordOverhead }
func (e entry) setPrev(s uint64)    { binary.LittleEndian.PutUint64(e, s) }
func (e entry) setReleased(n int64) { binary.LittleEndian.PutUint64(e[8:], uint64(n)) }

func (e entry) record() Record {
	if e.hasJump() {
		return Record(e[headerSize+jumpSize:])
	}
	return Record(e[headerSize:])
}

// jump returns the target of the entry's jump link, or 0 if it has none.
func (e entry) jump() uint64 {
	if !e.hasJump() {
		return 0
	}
	return binary.LittleEndian.Uint64(e[headerSize:])
}

func (e entry) setJump(s uint64) { binary.LittleEndian.PutUint64(e[headerSize:], s) }

// renewedAt is called on a key's previous version e, when the next version has create revision rev.
// It reports whether that write renewed an existing key rather than created a new one. Only
// Tx.Renew gives an existing key a new create revision.
func (e entry) renewedAt(rev int64) bool { return e != nil && !e.tombstone() && e.main() < rev }

// A chunk is a run of entries ordered by sequence number, and therefore by revision. A sealed chunk
// never changes, except for its field "dead", which readers do not use. The last chunk (the tail)
// is only appended to, so a reader's copy of its slices stays valid.
type chunk struct {
	first uint64   // sequence number of entry 0
	buf   []byte   // the entries, concatenated
	offs  []uint32 // offset of each entry in buf
	seqs  []uint32 // each entry's sequence number minus c.first; nil if the numbers are consecutive
	dead  deadSet  // used only by the writer
}

// A deadSet marks the dead entries of a chunk. An entry is dead if no read at or after the
// compacted revision can return it.
type deadSet struct {
	bits  []uint64
	count int
	bytes int
}

func (d *deadSet) has(i int) bool { return i>>6 < len(d.bits) && d.bits[i>>6]>>(i&63)&1 != 0 }

func (d *deadSet) add(i, size int) {
	for i>>6 >= len(d.bits) {
		d.bits = append(d.bits, 0)
	}
	d.bits[i>>6] |= 1 << (i & 63)
	d.count++
	d.bytes += size
}

func (c *chunk) len() int { return len(c.offs) }

func (c *chunk) entry(i int) entry {
	end := len(c.buf)
	if i+1 < len(c.offs) {
		end = int(c.offs[i+1])
	}
	return entry(c.buf[c.offs[i]:end:end])
}

func (c *chunk) seq(i int) uint64 {
	if c.seqs == nil {
		return c.first + uint64(i)
	}
	return c.first + uint64(c.seqs[i])
}

// lowerBound returns the index of the first entry whose sequence number is at least seq. The
// argument seq must not be less than c.first.
func (c *chunk) lowerBound(seq uint64) int {
	d := seq - c.first
	if c.seqs == nil {
		return int(min(d, uint64(len(c.offs))))
	}
	if d > uint64(c.seqs[len(c.seqs)-1]) {
		return len(c.seqs)
	}
	i, _ := slices.BinarySearch(c.seqs, uint32(d))
	return i
}

// history holds all entries in revision order: first the sealed chunks, then the tail chunk. It
// also serves as the revision index.
//
// Each View holds a shallow copy of the history. Existing elements of the slices h.firsts and
// h.sealed must therefore never be modified; the slices are replaced instead.
type history struct {
	firsts  []uint64 // the field "first" of each sealed chunk, copied here for fast binary search
	sealed  []*chunk
	tail    chunk
	next    uint64 // sequence number of the next entry; the first one is 1
	size    int    // chunkSize, except in tests that need many chunks
	tailCap int    // initial capacity of the next tail
}

// A position locates an entry by chunk number and index. The tail has the number len(sealed).
type position struct{ chunk, i int }

func (h *history) chunkAt(n int) *chunk {
	if n == len(h.sealed) {
		return &h.tail
	}
	return h.sealed[n]
}

// chunkOf returns the number of the only chunk that can hold seq, or -1.
func (h *history) chunkOf(seq uint64) int {
	if seq >= h.tail.first {
		return len(h.sealed)
	}
	lo, hi := 0, len(h.firsts)
	for lo < hi {
		if m := int(uint(lo+hi) >> 1); h.firsts[m] <= seq {
			lo = m + 1
		} else {
			hi = m
		}
	}
	return lo - 1
}

// find returns the entry with sequence number seq, or false if compaction has removed it.
func (h *history) find(seq uint64) (entry, bool) {
	p, ok := h.locate(seq)
	if !ok {
		return nil, false
	}
	return h.chunkAt(p.chunk).entry(p.i), true
}

func (h *history) locate(seq uint64) (position, bool) {
	n := h.chunkOf(seq)
	if n < 0 {
		return position{}, false
	}
	c := h.chunkAt(n)
	i := c.lowerBound(seq)
	if i == c.len() || c.seqs != nil && c.seq(i) != seq {
		return position{}, false
	}
	return position{n, i}, true
}

// newest returns the entry that an index item points to. That entry always exists, because it is
// the newest version of its key.
func (h *history) newest(it uint64) entry {
	e, ok := h.find(it &^ tombItem)
	if !ok {
		panic("mvcc: the index refers to a version that has been freed")
	}
	return e
}

// versionAt returns the version that a key had at revision rev, which may be a tombstone. The
// argument "it" is the key's index item. The result is false if the key had no version then, or if
// that version was a tombstone that compaction has removed.
//
// The versions of a key form a skip list. Each version links to its predecessor and has a
// pseudorandom level. One in eight also has a jump link to the nearest older version with a higher
// level. Skipping a million versions therefore takes a few hundred steps.
func (h *history) versionAt(it uint64, rev int64) (seq uint64, e entry, ok bool) {
	for seq = it &^ tombItem; seq != 0; seq = h.stepBack(e, rev) {
		if e, ok = h.find(seq); !ok {
			return 0, nil, false
		}
		if e.main() <= rev {
			return seq, e, true
		}
	}
	return 0, nil, false
}

// stepBack returns the next version to visit after e in a backward search for rev. It follows e's
// jump link if the link's target is still newer than rev. If the target cannot be found, it has
// been compacted, and is therefore older than any readable revision.
func (h *history) stepBack(e entry, rev int64) uint64 {
	if target := e.jump(); target != 0 {
		if e, ok := h.find(target); ok && e.main() > rev {
			return target
		}
	}
	return e.prev()
}

// levelOf derives a version's skip-list level from a hash of its sequence number. Half of the
// versions get level 0, a quarter level 1 and so on, regardless of the order of writes.
func levelOf(seq uint64) int {
	seq = (seq ^ seq>>30) * 0xbf58476d1ce4e5b9
	seq = (seq ^ seq>>27) * 0x94d049bb133111eb
	return bits.TrailingZeros64(seq ^ seq>>31)
}

// newestAbove returns the newest version at or before seq whose skip-list level exceeds the given
// level. It returns 0 if there is none.
func (h *history) newestAbove(level int, seq uint64) uint64 {
	for seq != 0 && levelOf(seq) <= level {
		e, ok := h.find(seq)
		switch {
		case !ok:
			return 0
		case e.hasJump():
			seq = e.jump()
		default:
			seq = e.prev()
		}
	}
	return seq
}

// seekRev returns the position of the first entry whose main revision is at least rev. If there is
// none, it returns the position after the last entry.
func (h *history) seekRev(rev int64) position {
	// Find the first chunk that starts at or after rev. The wanted entry may also be in the chunk
	// before it.
	n := sort.Search(len(h.sealed)+1, func(n int) bool {
		c := h.chunkAt(n)
		return c.len() == 0 || c.entry(0).main() >= rev
	})
	if n > 0 {
		c := h.chunkAt(n - 1)
		if i := sort.Search(c.len(), func(i int) bool { return c.entry(i).main() >= rev }); i < c.len() {
			return position{n - 1, i}
		}
	}
	return position{n, 0}
}

// each calls yield for each entry, starting at position p, until yield returns false.
func (h *history) each(p position, yield func(p position, seq uint64, e entry) bool) {
	for ; p.chunk <= len(h.sealed); p = (position{p.chunk + 1, 0}) {
		for c := h.chunkAt(p.chunk); p.i < c.len(); p.i++ {
			if !yield(p, c.seq(p.i), c.entry(p.i)) {
				return
			}
		}
	}
}

// append stores a version at the end and returns its sequence number and entry.
func (h *history) append(kv *KV, sub int64, tombstone bool, prev uint64, released int64) (uint64, entry) {
	size, level := headerSize+kv.encodedLen(), levelOf(h.next)
	if level >= jumpLevel {
		size += jumpSize
	}
	h.makeRoom(size)
	t := &h.tail
	start := len(t.buf)
	flags := uint32(sub)
	if tombstone {
		flags |= tombFlag
	}
	b := binary.LittleEndian.AppendUint64(t.buf, prev)
	b = binary.LittleEndian.AppendUint64(b, uint64(released))
	if level >= jumpLevel {
		b = binary.LittleEndian.AppendUint32(b, flags|jumpFlag)
		b = binary.LittleEndian.AppendUint64(b, h.newestAbove(level, prev))
	} else {
		b = binary.LittleEndian.AppendUint32(b, flags)
	}
	t.buf = appendRecord(b, kv)
	t.offs = append(t.offs, uint32(start))
	seq := h.next
	h.next++
	e := entry(t.buf[start:len(t.buf):len(t.buf)])
	if start == 0 && h.isLarge(size) {
		h.seal()
	}
	return seq, e
}

// isLarge reports whether a record of this size takes at least an eighth of a chunk. If such a
// record does not fit into the tail (the chunk being appended to), the tail is sealed instead of
// grown. Smaller records leave at most an eighth of a chunk unused.
func (h *history) isLarge(size int) bool { return size >= h.size/8 }

// makeRoom ensures that the tail has size bytes of free capacity.
func (h *history) makeRoom(size int) {
	t := &h.tail
	need := len(t.buf) + size
	if need <= cap(t.buf) {
		return
	}
	if len(t.buf) > 0 && (need > h.size || h.isLarge(size)) {
		h.seal()
		need = size
	}
	if h.isLarge(size) {
		t.buf = make([]byte, 0, size)
		return
	}
	// If the previous tail was full, the new one starts at full size. Otherwise the buffer doubles
	// as needed. Existing views keep the old buffer.
	grown := min(max(h.tailCap, 2*cap(t.buf), need, minChunk), h.size)
	t.buf = append(make([]byte, 0, grown), t.buf...)
}

// seal turns the tail into a sealed chunk and starts an empty tail.
func (h *history) seal() {
	c := h.tail
	h.tailCap = min(cap(c.buf), h.size)
	if cap(c.buf)-len(c.buf) > len(c.buf)/8 {
		c.buf = append(make([]byte, 0, len(c.buf)), c.buf...)
		// A large record caused this chunk to be sealed before it was full. That may happen again,
		// so allocate only as much as this chunk used.
		h.tailCap = min(len(c.buf), h.size)
	}
	if len(c.offs) == 1 {
		h.tailCap = 0 // the size of a single large record says nothing about the next chunk's size
	}
	offs := len(c.offs)
	c.offs = append(make([]uint32, 0, offs), c.offs...)
	h.sealed = append(h.sealed, &c)
	h.firsts = append(h.firsts, c.first)
	h.tail = chunk{first: h.next, offs: make([]uint32, 0, offs)}
}

// replace replaces the sealed chunks [i, j) with the chunk c, or removes them if c is nil. It
// allocates new slices instead of modifying the old ones.
func (h *history) replace(i, j int, c *chunk) {
	sealed := make([]*chunk, 0, len(h.sealed)+1)
	sealed = append(sealed, h.sealed[:i]...)
	if c != nil {
		sealed = append(sealed, c)
	}
	h.sealed = append(sealed, h.sealed[j:]...)
	h.firsts = make([]uint64, len(h.sealed), len(h.sealed)+1)
	for n, c := range h.sealed {
		h.firsts[n] = c.first
	}
}

// entryBefore returns the entry that precedes p.
func (h *history) entryBefore(p position) (entry, bool) {
	for ; p.i == 0; p.i = h.chunkAt(p.chunk).len() {
		if p.chunk--; p.chunk < 0 {
			return nil, false
		}
	}
	return h.chunkAt(p.chunk).entry(p.i - 1), true
}
