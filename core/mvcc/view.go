package mvcc

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"

	"github.com/musterhq/muster/internal/base/simbug"
)

// A View is an immutable snapshot of a Store. It is safe for concurrent use, and neither blocks nor
// is blocked by the writer. It keeps all the memory that it can reach alive for as long as it is
// referenced.
type View struct {
	snapshot         // embedded for its methods Range and RangeEach
	frozen   history // the copy of the history that snapshot.h points to
	keys     int64

	released, releasable int64 // as in Store
}

// Rev returns the revision at which the View was published.
func (v *View) Rev() int64 { return v.rev }

// CompactRev returns the compacted revision, or -1 if there is none.
func (v *View) CompactRev() int64 { return v.compactRev }

// Keys returns the number of live keys.
func (v *View) Keys() int64 { return v.keys }

// Get returns the newest version of key. It allocates nothing.
func (v *View) Get(key []byte) (Record, bool) { return v.get(key) }

// Events calls yield, in order, for the changes at revisions in the range [from, to], until yield
// returns false. It stops at the View's revision. It returns ErrCompacted if the range starts below
// the compacted revision.
//
// An event at the compacted revision has no Prev, because the previous version is compacted.
func (v *View) Events(from, to int64, yield func(Event) bool) error {
	if from < v.compactRev {
		return fmt.Errorf("%w: requested events from revision %d, but the store is compacted at %d", ErrCompacted, from, v.compactRev)
	}
	h := v.h
	h.each(h.seekRev(from), func(_ position, seq uint64, e entry) bool {
		rev := e.main()
		if rev > to {
			return false
		}
		ev := Event{Rev: rev, Delete: e.tombstone(), KV: e.record()}
		if rev <= v.compactRev {
			// If a key changed twice at the compacted revision, only the last change survives.
			if !v.survives(seq, e) {
				return true
			}
		} else if prev := e.prev(); prev != 0 {
			isUpdate := ev.KV.CreateRevision() != rev
			if !isUpdate {
				last, _ := h.find(prev)
				isUpdate = last.renewedAt(rev)
			}
			if _, before, ok := h.versionAt(prev, rev-1); ok && !before.tombstone() && isUpdate {
				ev.Prev = before.record()
			}
			if simbug.On(simbug.PrevIsNew) {
				ev.Prev = ev.KV
			}
		}
		return yield(ev)
	})
	return nil
}

// survives reports whether an entry at or below the compacted revision is still part of the state.
// The entry survives if it is its key's newest version at that revision, unless it is a tombstone
// from an earlier revision.
func (v *View) survives(seq uint64, e entry) bool {
	ref, ok := lookup(v.h, v.root, e.key())
	if !ok {
		return false
	}
	newest, e, ok := v.h.versionAt(ref, v.compactRev)
	return ok && newest == seq && (!e.tombstone() || e.main() == v.compactRev)
}

// An entrySet is a set of history entries. It can hold only entries at or below the compacted
// revision.
type entrySet struct {
	h    *history
	bits [][]uint64 // one bitmap for each chunk of the history; nil if empty
}

func (m *entrySet) add(seq uint64) {
	p, ok := m.h.locate(seq)
	if !ok {
		panic("mvcc: entrySet.add called with a key version that has been freed")
	}
	if m.bits[p.chunk] == nil {
		m.bits[p.chunk] = make([]uint64, (m.h.chunkAt(p.chunk).len()+63)/64)
	}
	m.bits[p.chunk][p.i>>6] |= 1 << (p.i & 63)
}

func (m *entrySet) has(p position) bool {
	b := m.bits[p.chunk]
	return b != nil && b[p.i>>6]>>(p.i&63)&1 != 0
}

// newestAt returns a set with the newest version of each key as of rev. It leaves out versions
// above the compacted revision. It includes a tombstone only if the tombstones argument is true and
// the tombstone is at the compacted revision.
//
// The second result is the number of keys that existed at rev. The results do not depend on the
// progress of CompactStep.
func (v *View) newestAt(rev int64, tombstones bool) (m entrySet, exist int64) {
	m = entrySet{h: v.h, bits: make([][]uint64, len(v.h.sealed)+1)}
	var it iterator
	it.seek(v.h, v.root, nil)
	for ref, ok := it.next(); ok; ref, ok = it.next() {
		seq, e, ok := v.h.versionAt(ref, rev)
		if !ok {
			continue
		}
		if !e.tombstone() {
			exist++
		}
		if main := e.main(); main <= v.compactRev && (!e.tombstone() || tombstones && main == v.compactRev) {
			m.add(seq)
		}
	}
	return m, exist
}

// Dump calls yield for the versions that a checkpoint must hold, in revision order, until yield
// returns false. These are all versions above the compacted revision, and each key's newest version
// at or below it. Tombstones below the compacted revision are omitted. The result does not depend
// on the progress of CompactStep.
func (v *View) Dump(yield func(main, sub int64, tombstone bool, r Record) bool) {
	var m entrySet
	if v.compactRev > 0 {
		m, _ = v.newestAt(v.compactRev, true)
	}
	v.h.each(position{}, func(p position, _ uint64, e entry) bool {
		main := e.main()
		if main <= v.compactRev && !m.has(p) {
			return true
		}
		return yield(main, e.sub(), e.tombstone(), e.record())
	})
}

// HashKV returns a CRC-32C of the uncompacted versions up to revision rev, or up to the current
// revision if rev <= 0. The result hashRev is the revision up to which it hashed. The hash does not
// depend on the progress of CompactStep, and equals the hash of etcd 3.6 and later.
func (v *View) HashKV(rev int64) (hash uint32, compactRev, hashRev int64, err error) {
	if rev, err = v.resolveRev(rev); err != nil {
		return 0, v.compactRev, 0, err
	}
	m, exist := v.newestAt(rev, false)
	if exist == 0 && rev > v.compactRev {
		// As in etcd, if no key exists at rev, hash the versions that survived the last compaction.
		m, _ = v.newestAt(v.compactRev, false)
	}
	table := crc32.MakeTable(crc32.Castagnoli)
	hash = crc32.Update(0, table, []byte("key"))
	buf := make([]byte, 0, 256)
	v.h.each(position{}, func(p position, _ uint64, e entry) bool {
		main := e.main()
		if main > rev {
			return false
		}
		if main <= v.compactRev && !m.has(p) {
			return true
		}
		buf = binary.BigEndian.AppendUint64(buf[:0], uint64(main))
		buf = append(buf, '_')
		buf = binary.BigEndian.AppendUint64(buf, uint64(e.sub()))
		r := e.record()
		if e.tombstone() {
			buf = append(buf, 't')
			r = r[:len(r)-len(r.afterKey())] // etcd stores no mod_revision in a tombstone
		}
		hash = crc32.Update(hash, table, buf)
		hash = crc32.Update(hash, table, r)
		return true
	})
	return hash, v.compactRev, rev, nil
}
