package mvcc

import (
	"iter"

	"github.com/musterhq/muster/core/interval"
)

// Moment reads a View as of one revision, for browsing: it counts large ranges in the past without reading their records, and it
// shows deletions and earlier versions. It belongs to one goroutine.
//
// Its records include tombstones where a method says so. A tombstone has Version 0.
type Moment struct {
	v   *View
	rev int64
	cut uint64 // sequence number of the first entry after rev

	lookups uint64
	existed []uint64 // a bit for each entry from cut on: did its key exist at rev? Nil until it pays.
}

// At returns the View as of a revision; 0 is the current one.
func (v *View) At(rev int64) (*Moment, error) {
	rev, err := v.resolve(rev)
	if err != nil {
		return nil, err
	}
	m := &Moment{v: v, rev: rev, cut: v.h.next}
	v.h.each(v.h.from(rev+1), func(_ place, seq uint64, _ entry) bool {
		m.cut = seq
		return false
	})
	return m, nil
}

// Rev is the revision that m shows.
func (m *Moment) Rev() int64 { return m.rev }

// bounds is a range as etcd's pair.
func bounds(r interval.Range) (key, end []byte) {
	if end, ok := r.End(); ok {
		return []byte(r.Begin()), []byte(end)
	}
	return []byte(r.Begin()), []byte{0}
}

// items yields the index items of a range.
func (m *Moment) items(r interval.Range) iter.Seq[uint64] {
	return func(yield func(uint64) bool) {
		if end, ok := r.End(); !ok || end != "\x00" { // no key is below that, and scan would read it as "no end"
			key, end := bounds(r)
			m.v.scan(key, end, yield)
		}
	}
}

// exists reports whether an index item's key existed at the revision.
func (m *Moment) exists(ref uint64) bool {
	seq := ref &^ tombItem
	if seq < m.cut {
		return ref&tombItem == 0
	}
	if m.existed == nil {
		// Following one key's links misses the cache at each step, and costs as much as reading dozens of entries in order.
		if m.lookups++; m.lookups < (m.v.h.next-m.cut)/32 {
			_, ok := m.v.version(ref, m.rev)
			return ok
		}
		m.sweep()
	}
	i := seq - m.cut
	return m.existed[i/64]>>(i%64)&1 != 0
}

// sweep fills existed in one pass over the later history.
func (m *Moment) sweep() {
	h := m.v.h
	m.existed = make([]uint64, (h.next-m.cut)/64+1)
	h.each(h.from(m.rev+1), func(_ place, seq uint64, e entry) bool {
		existed := false
		if prev := e.prev(); prev >= m.cut {
			existed = m.exists(prev)
		} else if prev != 0 {
			before, ok := h.find(prev)
			existed = ok && !before.tombstone()
		}
		if i := seq - m.cut; existed {
			m.existed[i/64] |= 1 << (i % 64)
		}
		return true
	})
}

// Count is the number of keys in a range.
func (m *Moment) Count(r interval.Range) (n int64) {
	for ref := range m.items(r) {
		if m.rev == m.v.rev { // the range is not empty, and the index knows the count
			from, to := m.v.ranks(bounds(r))
			return to - from
		}
		if m.exists(ref) {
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
		for ref := range m.items(r) {
			if !m.exists(ref) {
				continue
			}
			if rec, _ := m.v.version(ref, m.rev); !yield(rec) {
				return
			}
		}
	}
}

// Deleted yields, in key order, the tombstones of the keys in a range that had been deleted since the compaction and not written again.
func (m *Moment) Deleted(r interval.Range) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for ref := range m.items(r) {
			if m.exists(ref) {
				continue
			}
			if _, e, ok := m.v.h.at(ref, m.rev); ok && e.main() >= m.v.compactRev && !yield(e.record()) {
				return
			}
		}
	}
}

// Versions yields one key's versions and tombstones, newest first and one a revision, as far back as compaction has left them.
func (m *Moment) Versions(key []byte) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		ref, ok := lookup(m.v.h, m.v.root, key)
		for rev := m.rev; ok && rev >= m.v.compactRev; {
			var e entry
			if ref, e, ok = m.v.h.at(ref, rev); !ok || e.tombstone() && e.main() < m.v.compactRev || !yield(e.record()) {
				return
			}
			rev = e.main() - 1
		}
	}
}

// WrittenSince yields the key of every version from a revision on that is still in memory, in the order of writing. That includes all
// existing keys written since, and is much faster than reading them in key order.
func (v *View) WrittenSince(rev int64) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		v.h.each(v.h.from(rev), func(_ place, _ uint64, e entry) bool { return e.tombstone() || yield(e.key()) })
	}
}
