package mvcc

import (
	"iter"

	"github.com/musterhq/muster/internal/interval"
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
	states  []keyState // of the key of each entry from cut on, four to a byte. Nil until it pays.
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

// keyState is what a key was at a Moment's revision.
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
		// Following one key's links misses the cache at each step, and costs as much as reading dozens of entries in order.
		if m.lookups++; m.lookups < (m.v.h.next-m.cut)/64 {
			_, e, ok := m.v.h.at(ref, m.rev)
			return stateOf(e, ok)
		}
		m.sweep()
	}
	i := seq - m.cut
	return m.states[i/4] >> (i % 4 * 2) & 3
}

// sweep fills states in one pass over the later history.
func (m *Moment) sweep() {
	h := m.v.h
	m.states = make([]keyState, (h.next-m.cut)/4+1)
	h.each(h.from(m.rev+1), func(_ place, seq uint64, e entry) bool {
		if i, prev := seq-m.cut, e.prev(); prev >= m.cut {
			m.states[i/4] |= m.state(prev) << (i % 4 * 2)
		} else if prev != 0 {
			m.states[i/4] |= stateOf(h.find(prev)) << (i % 4 * 2)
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
		// The batches start small, because many callers want the first key only.
		batch, size := make([]place, 0, readAhead), 1
		for ref := range m.items(r) {
			if m.state(ref) != keyLive {
				continue
			}
			if batch = append(batch, m.placeOf(ref)); len(batch) == size {
				if !m.read(batch, yield) {
					return
				}
				batch, size = batch[:0], min(2*size, readAhead)
			}
		}
		m.read(batch, yield)
	}
}

// placeOf finds the version of a live key that m shows.
func (m *Moment) placeOf(ref uint64) place {
	seq := ref &^ tombItem
	if seq >= m.cut {
		seq, _, _ = m.v.h.at(ref, m.rev)
	}
	p, _ := m.v.h.locate(seq)
	return p
}

// readAhead is the largest batch for read.
const readAhead = 64

// read yields the records at some places and reports whether the caller wants more. Neighbouring keys lie far apart in the history,
// so each costs two cache misses. A short loop for each step lets the processor wait for many misses at once.
func (m *Moment) read(batch []place, yield func(Record) bool) bool {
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

// Deleted yields, in key order, the tombstones of the keys in a range that had been deleted since the compaction and not written again.
func (m *Moment) Deleted(r interval.Range) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		for ref := range m.items(r) {
			if m.state(ref) != keyDeleted {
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
