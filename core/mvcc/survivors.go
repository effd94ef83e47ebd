package mvcc

import "iter"

// Survivors finds the current versions of keys by their revisions.
//
// A version is current if no later entry links to it. For recent revisions, one sequential scan of
// those links is much cheaper than a lookup of each key. Compaction removes links, so older versions
// need the lookup.
type Survivors struct {
	v        *View
	base     uint64   // sequence number of the first scanned entry, or 0 if there is none
	replaced []uint64 // one bit for each scanned entry
}

// Survivors scans the revisions from recent on, and returns a finder that is fastest for those.
func (v *View) Survivors(recent int64) *Survivors {
	s := &Survivors{v: v}
	v.h.each(v.h.seekRev(max(recent, v.compactRev+1)), func(_ position, seq uint64, e entry) bool {
		if s.base == 0 {
			s.base = seq
		}
		for uint64(len(s.replaced)) <= (seq-s.base)/64 {
			s.replaced = append(s.replaced, 0)
		}
		if prev := e.prev(); prev >= s.base {
			s.replaced[(prev-s.base)/64] |= 1 << ((prev - s.base) % 64)
		}
		return true
	})
	return s
}

// Between yields the current versions that were put at the revisions from first to last, in write
// order and with their revisions.
func (s *Survivors) Between(first, last int64) iter.Seq2[int64, Record] {
	return func(yield func(int64, Record) bool) {
		s.v.h.each(s.v.h.seekRev(first), func(_ position, seq uint64, e entry) bool {
			rev := e.main()
			return rev <= last && (e.tombstone() || !s.isCurrent(seq, e) || yield(rev, e.record()))
		})
	}
}

func (s *Survivors) isCurrent(seq uint64, e entry) bool {
	if s.base != 0 && seq >= s.base {
		return s.replaced[(seq-s.base)/64]>>((seq-s.base)%64)&1 == 0
	}
	// The same memory means the same version, even if one revision has put the key twice.
	current, ok := s.v.Get(e.key())
	return ok && &current[0] == &e.record()[0]
}
