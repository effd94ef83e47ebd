package mvcc

import (
	"errors"
	"fmt"
)

var (
	// ErrCompacted means that the requested revision has been compacted.
	ErrCompacted = errors.New("mvcc: required revision has been compacted")
	// ErrFutureRev means that the requested revision has not been written yet.
	ErrFutureRev = errors.New("mvcc: required revision is a future revision")
	// ErrUnsupported means that the range options are invalid or cannot be combined.
	ErrUnsupported = errors.New("mvcc: unsupported range option")
)

// A Store holds the keys and their past versions. Only one goroutine may use it, but any goroutine
// may use the Views that it publishes.
type Store struct {
	h     history
	index tree
	live  int64 // keys that exist now

	rev        int64
	compactRev int64 // -1 until the first compaction, so that Compact(0) works once

	// Running totals in bytes. The store's quota usage is s.written - s.released.
	//   - written is the size of all versions ever written.
	//   - released is the size of the versions that compaction has discarded.
	//   - releasable is the size of all tombstones and all overwritten or deleted versions, whether
	//     or not they have been discarded yet.
	//
	// Each history entry stores the value of s.releasable at the time of its write, so Compact can
	// get the new value of s.released from a single entry.
	written, released, releasable int64

	tx       Tx
	open     bool // a transaction is open, so nothing else may change or publish the store
	physical compaction
}

// New returns an empty store: revision 1, never compacted.
func New() *Store {
	s := &Store{index: newTree(), rev: 1, compactRev: -1}
	s.h.size, s.h.next, s.h.tail.first = chunkSize, 1, 1
	s.physical.done, s.physical.target = -1, -1
	s.tx.s = s
	return s
}

// SetChunkSize overrides the chunk size of an empty store, so that tests can exercise compaction
// with little data.
func (s *Store) SetChunkSize(n int) { s.h.size = n }

// Rev returns the revision of the last transaction that changed a key.
func (s *Store) Rev() int64 { return s.rev }

// CompactRev returns the compacted revision, or -1 if there is none.
func (s *Store) CompactRev() int64 { return s.compactRev }

// Bytes returns the size that counts against the quota: the encoded size of all uncompacted
// versions plus a fixed overhead for each. It depends only on the sequence of writes and
// compactions, never on the progress of CompactStep.
func (s *Store) Bytes() int64 { return s.written - s.released }

// Keys returns the number of live keys.
func (s *Store) Keys() int64 { return s.live }

// SweptRev returns the revision up to which CompactStep has marked dead versions. It differs
// between members, so responses must not depend on it.
func (s *Store) SweptRev() int64 { return s.physical.done }

// Compact discards all revisions below rev. Reads of them fail from now on, and versions replaced
// at or before rev no longer count against the quota. It takes O(log n) time; CompactStep frees the
// memory later.
//
// It returns ErrCompacted if rev is not above the compacted revision, and ErrFutureRev if rev has
// not been written.
func (s *Store) Compact(rev int64) error {
	s.mustBeIdle("Compact")
	if rev <= s.compactRev {
		return fmt.Errorf("%w: requested %d, but the store is compacted at %d", ErrCompacted, rev, s.compactRev)
	}
	if rev > s.rev {
		return fmt.Errorf("%w: cannot compact at %d, because the current revision is %d", ErrFutureRev, rev, s.rev)
	}
	s.compactRev = rev
	// The last history entry at or below rev stores the new value of s.released. Never lower that
	// value: if a restore skipped revisions, the entry may be older than the previous compaction.
	if e, ok := s.h.entryBefore(s.h.seekRev(rev + 1)); ok {
		s.released = max(s.released, e.released())
	}
	return nil
}

// SkipTo raises the revision to rev, which must be higher, and compacts all earlier revisions.
func (s *Store) SkipTo(rev int64) {
	s.mustBeIdle("SkipTo")
	if rev <= s.rev {
		panic(fmt.Sprintf("mvcc: SkipTo(%d) at revision %d", rev, s.rev))
	}
	s.rev = rev
	_ = s.Compact(rev) // cannot fail: rev is the current revision
}

// Advance raises the revision to rev, if that is higher. Unlike SkipTo, it keeps the history.
func (s *Store) Advance(rev int64) {
	s.mustBeIdle("Advance")
	s.rev = max(s.rev, rev)
}

// Publish returns a View of the current state in O(1) time. Later writes copy any index node that
// they share with the View before changing it.
func (s *Store) Publish() *View {
	s.mustBeIdle("Publish")
	v := &View{frozen: s.h, keys: s.live, released: s.released, releasable: s.releasable}
	v.snapshot = snapshot{h: &v.frozen, root: s.index.freeze(), rev: s.rev, compactRev: s.compactRev, published: true}
	return v
}

func (s *Store) mustBeIdle(op string) {
	if s.open {
		panic("mvcc: " + op + " inside a transaction")
	}
}

// Count returns the number of keys that exist in [key, end).
func (s *Store) Count(key, end []byte) int64 {
	current := snapshot{h: &s.h, root: s.index.root}
	from, to := current.ranks(key, end)
	return to - from
}

// Get returns the newest version of key, if the key exists.
func (s *Store) Get(key []byte) (Record, bool) {
	current := snapshot{h: &s.h, root: s.index.root}
	return current.get(key)
}
