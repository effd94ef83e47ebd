package mvcc

import (
	"iter"

	"github.com/musterhq/muster/internal/base/interval"
)

// A Moment reads a View as of one revision, for browsing. It counts large ranges at past revisions
// without reading their records, and it exposes deletions and earlier versions. It is not safe for
// concurrent use.
//
// A method yields tombstones only if its comment says so. A tombstone has Version 0.
type Moment struct {
	v   *View
	rev int64
	cut uint64 // sequence number of the first entry whose revision is greater than rev

	lookups uint64
	// states holds one keyState for each entry whose sequence number is at least m.cut, packed four
	// per byte. It is built lazily.
	states []keyState
}

// At returns the View as of revision rev, or of the current revision if rev is 0.
func (v *View) At(rev int64) (*Moment, error) {
	rev, err := v.resolveRev(rev)
	if err != nil {
		return nil, err
	}
	m := &Moment{v: v, rev: rev, cut: v.h.next}
	v.h.each(v.h.seekRev(rev+1), func(_ position, seq uint64, _ entry) bool {
		m.cut = seq
		return false
	})
	return m, nil
}

// Rev returns the revision that m reads at.
func (m *Moment) Rev() int64 { return m.rev }

// bounds converts r to etcd's key and range_end.
func bounds(r interval.Range) (key, end []byte) {
	if end, ok := r.End(); ok {
		return []byte(r.Begin()), []byte(end)
	}
	return []byte(r.Begin()), []byte{0}
}

// items yields the index items of a range, including all tombstones.
func (m *Moment) items(r interval.Range) iter.Seq[uint64] { return m.itemsAt(0, r) }

// itemsAt is like items, but may skip the keys that do not exist at rev. At the current revision, a
// range therefore costs nothing for the keys that were deleted from it.
func (m *Moment) itemsAt(rev int64, r interval.Range) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		// The range that ends at "\x00" is empty, but scanAt would treat it as unbounded.
		if end, ok := r.End(); !ok || end != "\x00" {
			key, end := bounds(r)
			m.v.scanAt(rev, key, end, yield)
		}
	}
}

// A keyState is the state of a key at a Moment's revision.
type keyState uint8

const (
	keyUnwritten keyState = iota
	keyLive
	keyDeleted
)

func stateOf(e entry, found bool) keyState {
	switch {
	case !found:
		return keyUnwritten
	case e.tombstone():
		return keyDeleted
	}
	return keyLive
}

// state returns the state of an index item's key.
func (m *Moment) state(ref uint64) keyState {
	seq := ref &^ tombItem
	if seq < m.cut {
		return keyLive + keyState(ref/tombItem)
	}
	if m.states == nil {
		// Each step along a key's version links misses the CPU cache and costs as much as reading
		// dozens of entries sequentially. After enough lookups, one sequential pass is cheaper.
		if m.lookups++; m.lookups < (m.v.h.next-m.cut)/64 {
			_, e, ok := m.v.h.versionAt(ref, m.rev)
			return stateOf(e, ok)
		}
		m.buildStates()
	}
	i := seq - m.cut
	return m.states[i/4] >> (i % 4 * 2) & 3
}

// buildStates fills m.states in one pass over the entries after m.rev.
func (m *Moment) buildStates() {
	h := m.v.h
	m.states = make([]keyState, (h.next-m.cut)/4+1)
	h.each(h.seekRev(m.rev+1), func(_ position, seq uint64, e entry) bool {
		if i, prev := seq-m.cut, e.prev(); prev >= m.cut {
			m.states[i/4] |= m.state(prev) << (i % 4 * 2)
		} else if prev != 0 {
			m.states[i/4] |= stateOf(h.find(prev)) << (i % 4 * 2)
		}
		return true
	})
}

// Count returns the number of keys in r.
func (m *Moment) Count(r interval.Range) (n int64) {
	for ref := range m.itemsAt(m.rev, r) {
		if m.rev == m.v.rev { // current revision: the index already holds the count
			from, to := m.v.ranks(bounds(r))
			return to - from
		}
		if m.state(ref) == keyLive {
			n++
		}
	}
	return n
}

// Get returns a key's record, or nil if the key did not exist.
func (m *Moment) Get(key []byte) Record {
	for r := range m.Live(interval.Point(key)) {
		return r
	}
	return nil
}

// Live yields the keys of a range in order.
func (m *Moment) Live(r interval.Range) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		// Start with small batches, because many callers need only the first key.
		batch, size := make([]position, 0, readAhead), 1
		for ref := range m.itemsAt(m.rev, r) {
			if m.state(ref) != keyLive {
				continue
			}
			if batch = append(batch, m.locate(ref)); len(batch) == size {
				if !m.yieldBatch(batch, yield) {
					return
				}
				batch, size = batch[:0], min(2*size, readAhead)
			}
		}
		m.yieldBatch(batch, yield)
	}
}

// locate returns the position of a live key's version at m's revision.
func (m *Moment) locate(ref uint64) position {
	seq := ref &^ tombItem
	if seq >= m.cut {
		seq, _, _ = m.v.h.versionAt(ref, m.rev)
	}
	p, _ := m.v.h.locate(seq)
	return p
}

// readAhead is the maximum batch size for yieldBatch.
const readAhead = 64

// yieldBatch yields the records at the given positions and reports whether to continue. The records
// of adjacent keys are far apart in memory, so each record costs two cache misses. Splitting the
// work into short loops lets the processor overlap those misses.
func (m *Moment) yieldBatch(batch []position, yield func(Record) bool) bool {
	var entries [readAhead]entry
	var records [readAhead]Record
	for i, p := range batch {
		entries[i] = m.v.h.chunkAt(p.chunk).entry(p.i)
	}
	for i := range batch {
		records[i] = entries[i].record()
	}
	for _, rec := range records[:len(batch)] {
		if !yield(rec) {
			return false
		}
	}
	return true
}

// Deleted yields, in key order, the tombstones of the keys in r that were deleted since the last
// compaction and not written again.
func (m *Moment) Deleted(r interval.Range) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for ref := range m.items(r) {
			if tomb := m.tombstone(ref); tomb != nil && !yield(tomb) {
				return
			}
		}
	}
}

// Tombstones is like Deleted, but also yields nil for each other key that it passes. This lets the
// caller limit the cost of a search.
func (m *Moment) Tombstones(r interval.Range) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for ref := range m.items(r) {
			if !yield(m.tombstone(ref)) {
				return
			}
		}
	}
}

// tombstone returns the uncompacted tombstone of a deleted key, and otherwise nil.
func (m *Moment) tombstone(ref uint64) Record {
	if m.state(ref) != keyDeleted {
		return nil
	}
	if _, e, ok := m.v.h.versionAt(ref, m.rev); ok && e.main() >= m.v.compactRev {
		return e.record()
	}
	return nil
}

// Versions yields the uncompacted versions and tombstones of key, newest first and at most one per
// revision.
func (m *Moment) Versions(key []byte) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		ref, ok := lookup(m.v.h, m.v.root, key)
		for rev := m.rev; ok && rev >= m.v.compactRev; {
			var e entry
			if ref, e, ok = m.v.h.versionAt(ref, rev); !ok || e.tombstone() && e.main() < m.v.compactRev || !yield(e.record()) {
				return
			}
			rev = e.main() - 1
		}
	}
}

// WrittenSince yields the keys that were put at revision rev or later, in write order. It yields a
// key once for each such version in memory. The result includes every existing key that was written
// since rev. This is much faster than finding those keys with a scan in key order.
func (v *View) WrittenSince(rev int64) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		v.h.each(v.h.seekRev(rev), func(_ position, _ uint64, e entry) bool { return e.tombstone() || yield(e.key()) })
	}
}

// StoredVersions returns the number of versions and tombstones in memory.
func (v *View) StoredVersions() int64 {
	n := v.h.tail.len()
	for _, c := range v.h.sealed {
		n += c.len()
	}
	return int64(n)
}
