package mvcc

import (
	"math"
	"slices"
)

// A Tx is a write transaction, which creates at most one revision. It cannot be rolled back, so
// callers must validate a request before they write. A Tx is valid until Commit, after which the
// Store reuses it.
type Tx struct {
	s       *Store
	events  []Event
	scratch []uint64 // reusable buffer for the index references that DeleteRange deletes
	origin  int64    // the origin to store with later changes; see SetOrigin
}

// An Event is one change to a key.
type Event struct {
	Rev    int64
	Delete bool
	KV     Record // for a delete, holds only the key, mod_revision and origin
	// Prev is the key's version before this revision. It is nil if there was no such version, or if
	// that version is compacted. It is also nil if the event creates the key, even if the key was
	// deleted earlier in the same revision. A call of Tx.Renew does not count as creating the key.
	Prev Record
}

// Begin opens a transaction. Only one may be open at a time.
func (s *Store) Begin() *Tx {
	s.mustBeIdle("Begin")
	s.open = true
	s.tx.events = nil // do not reuse the slice, which Commit gave to the previous caller
	s.tx.origin = 0
	return &s.tx
}

// Rev returns the revision for a reply: the store's revision, plus one once the transaction has
// changed a key.
func (t *Tx) Rev() int64 {
	if len(t.events) > 0 {
		return t.s.rev + 1
	}
	return t.s.rev
}

// Get returns the newest version of key, including the transaction's own writes.
func (t *Tx) Get(key []byte) (Record, bool) {
	v := t.view()
	return v.get(key)
}

// Range is like View.Range, but includes the transaction's own writes. They appear at the revision
// that Tx.Rev returns.
func (t *Tx) Range(o RangeOptions) (RangeResult, error) {
	v := t.view()
	return v.Range(o)
}

// RangeEach is like View.RangeEach. yield must not write to the transaction.
func (t *Tx) RangeEach(o RangeOptions, yield func(Record) bool) error {
	v := t.view()
	return v.RangeEach(o, yield)
}

func (t *Tx) view() snapshot {
	return snapshot{h: &t.s.h, root: t.s.index.root, rev: t.Rev(), compactRev: t.s.compactRev}
}

// SetOrigin sets the origin to record with subsequent changes, or 0 for none. The store does not
// interpret it.
func (t *Tx) SetOrigin(origin int64) { t.origin = origin }

// Put writes key and returns the version that it replaced, or nil. It copies key and value.
func (t *Tx) Put(key, value []byte, lease int64) (prev Record) {
	return t.put(key, value, lease, false)
}

// Renew is like Put, but treats an existing key as newly created: it resets the key's create
// revision and version. It produces no delete event.
func (t *Tx) Renew(key, value []byte, lease int64) (prev Record) {
	return t.put(key, value, lease, true)
}

func (t *Tx) put(key, value []byte, lease int64, renew bool) (prev Record) {
	s := t.s
	kv := KV{
		Key: key, Value: value, CreateRevision: s.rev + 1, ModRevision: s.rev + 1, Version: 1, Lease: lease,
		Origin: t.origin,
	}
	leaf, pos, found, fits := s.index.seek(&s.h, key)
	if !found {
		ref := t.write(&kv, 0, nil)
		s.index.insert(&s.h, leaf, pos, fits, key, ref)
		s.live++
		return nil
	}
	ref := &leaf.refs[pos]
	old := s.h.newest(*ref)
	if *ref&tombItem == 0 {
		prev = old.record()
		if !renew {
			var version int64
			kv.CreateRevision, _, version, _ = prev.revisions()
			kv.Version = version + 1
		}
	} else {
		s.index.addLive(+1)
		s.live++
	}
	*ref = t.write(&kv, *ref, old)
	return prev
}

// DeleteRange deletes the keys of a range in key order and returns their number. If visit is not
// nil, it is called with each key's last version. An empty end selects only key, and "\x00" selects
// all keys from key on.
func (t *Tx) DeleteRange(key, end []byte, visit func(prev Record)) int64 {
	s := t.s
	if len(end) == 0 {
		ref, ok := lookup(&s.h, s.index.root, key)
		if !ok || ref&tombItem != 0 {
			return 0
		}
		t.delete(s.h.newest(ref), visit)
		return 1
	}

	// The tree must not change under an iterator, so the references are collected first.
	n := t.collectLive(key, end, math.MaxInt)
	// The events of small keys are as large as the keys, so a member has no memory for a second copy
	// of them. The spare capacity lets the caller add those of other transactions.
	t.events = slices.Grow(t.events, n+n/16)
	for left := n; ; t.collectLive(key, end, maxScratch) {
		for _, ref := range t.scratch {
			old := s.h.newest(ref)
			t.delete(old, visit)
			key = old.key()
		}
		if left -= len(t.scratch); left == 0 {
			return int64(n)
		}
	}
}

// maxScratch is how many keys DeleteRange deletes after each scan.
const maxScratch = 1 << 12

// collectLive counts the live keys of a range, up to limit. It puts the references of the first
// maxScratch into t.scratch.
func (t *Tx) collectLive(key, end []byte, limit int) (n int) {
	t.scratch = t.scratch[:0]
	v := t.view()
	v.scan(key, end, func(ref uint64) bool {
		if ref&tombItem == 0 {
			if n++; n <= maxScratch {
				t.scratch = append(t.scratch, ref)
			}
		}
		return n < limit
	})
	return n
}

// delete writes the tombstone of a live version.
func (t *Tx) delete(old entry, visit func(prev Record)) {
	s := t.s
	key := old.key()
	leaf, pos, found, _ := s.index.seek(&s.h, key)
	if !found {
		panic("mvcc: the current version of a key is missing from the index")
	}
	kv := KV{Key: key, ModRevision: s.rev + 1, Origin: t.origin}
	leaf.refs[pos] = t.write(&kv, leaf.refs[pos], old) | tombItem
	s.index.addLive(-1)
	s.live--
	if visit != nil {
		visit(old.record())
	}
}

// write appends a version, which is a tombstone if kv.Version is 0, and records its event. The
// argument old is the entry being replaced, and prev is that entry's index reference. Both are zero
// for a new key.
func (t *Tx) write(kv *KV, prev uint64, old entry) uint64 {
	s := t.s
	tombstone := kv.Version == 0
	charge := int64(kv.encodedLen()) + recordOverhead
	s.written += charge
	s.releasable += releasedBy(charge, tombstone, old)
	seq, e := s.h.append(kv, int64(len(t.events)), tombstone, prev&^tombItem, s.releasable)
	ev := Event{Rev: s.rev + 1, Delete: tombstone, KV: e.record()}
	isUpdate := kv.CreateRevision != kv.ModRevision || old.renewedAt(s.rev+1)
	if old != nil && old.main() > s.rev {
		// The key was already written in this revision. The event must report the version from
		// before the revision, so look that version up.
		_, old, _ = s.h.versionAt(prev, s.rev)
	}
	if isUpdate && old != nil && !old.tombstone() {
		ev.Prev = old.record()
	}
	t.events = append(t.events, ev)
	return seq
}

// releasedBy returns how many more bytes a later compaction can release because of one new entry.
// This includes the quota charge of the replaced version (the argument old), unless that version is
// a tombstone and so was already counted. If the new entry is a tombstone, it also includes that
// entry's own charge.
func releasedBy(charge int64, tombstone bool, old entry) int64 {
	var n int64
	if tombstone {
		n = charge
	}
	if old != nil && !old.tombstone() {
		n += old.charge()
	}
	return n
}

// Commit ends the transaction. It returns the store's revision and the changes in order, or nil if
// there were none. The caller owns the events, but their records alias the store.
func (t *Tx) Commit() (rev int64, events []Event) {
	s := t.s
	if !s.open {
		panic("mvcc: Commit without Begin")
	}
	s.open = false
	if len(t.events) > 0 {
		s.rev++
	}
	events, t.events = t.events, nil
	return s.rev, events
}
