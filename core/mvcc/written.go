package mvcc

import "iter"

// Written yields the versions in memory that were put at the revisions from first to last, in write
// order. They include every current version of those revisions, even below the compacted revision.
func (v *View) Written(first, last int64) iter.Seq[Record] {
	return func(yield func(Record) bool) {
		v.h.each(v.h.seekRev(first), func(_ position, _ uint64, e entry) bool {
			return e.main() <= last && (e.tombstone() || yield(e.record()))
		})
	}
}
