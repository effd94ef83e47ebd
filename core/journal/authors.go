package journal

import (
	"cmp"
	"iter"
	"slices"
	"unsafe"
)

// RetainEvery is the number of revisions after which [Journal.Retain] is due. It is less than half
// of [Capacity], so a call may last until the next one is due.
const RetainEvery = 100_000

// An authorTable holds the writes that live keys still depend on, after the pages have dropped them.
//
// It names revisions and not keys. The author of a revision never changes within one history of the
// cluster, so an outdated table can lack an author, but cannot name a wrong one.
type authorTable struct {
	writes []Write // in order of revision; never modified, only replaced
	upTo   int64   // Retain has examined the revisions up to here
	missed int64   // the last revision whose write must be fetched from another member, or 0
}

func findWrite(writes []Write, rev int64) (Write, bool) {
	i, ok := slices.BinarySearchFunc(writes, rev, func(w Write, rev int64) int { return cmp.Compare(w.Rev, rev) })
	if !ok {
		return Write{}, false
	}
	return writes[i], true
}

// size returns the most memory that w takes in the table.
func (w *Write) size() int { return int(unsafe.Sizeof(*w)) + len(w.User) + len(w.Address) }

// A Store is the state of the keys at one revision.
type Store interface {
	Rev() int64
	// Live yields, in rising order, each revision from first to last that is the last change of a
	// key whose author is wanted, together with one such key.
	Live(first, last int64) iter.Seq2[int64, []byte]
}

// Retain rebuilds the table of authors, so that it holds the writes of the store's live keys in at
// most limit bytes. It takes them from the table, from the pages, and from fetched, which holds
// other members' writes in order of revision.
//
// Calls must not overlap, and the store's revision must not fall from call to call. Retain holds the
// lock only for single lookups, so revisions can be recorded meanwhile.
func (j *Journal) Retain(s Store, limit int, fetched []Write) {
	lookup := func(rev int64) (Write, bool) {
		if w, ok := j.Lookup(rev); ok {
			return w, true
		}
		return findWrite(fetched, rev)
	}

	ranges, most := j.knownRanges(fetched), int64(0)
	for _, r := range ranges {
		most += r.last - r.first + 1
	}
	claims := make([]claim, 0, most) // growing it would leave several times as much garbage
	for _, r := range ranges {
		for rev, key := range s.Live(r.first, r.last) {
			if w, ok := lookup(rev); ok {
				claims = append(claims, newClaim(key, &w))
			}
		}
	}

	revs := grantClaims(claims, limit)
	writes := make([]Write, 0, len(revs))
	for _, rev := range revs {
		if w, ok := lookup(rev); ok {
			writes = append(writes, w)
		}
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.authors.writes, j.authors.upTo = writes, s.Rev()
}

type revRange struct{ first, last int64 }

// knownRanges returns the revisions that Retain must examine, as disjoint ranges in rising order.
func (j *Journal) knownRanges(fetched []Write) []revRange {
	var ranges []revRange
	j.mu.Lock()
	table := j.authors
	for _, p := range j.pages {
		if p != nil && p.first+pageSize-1 > table.upTo {
			ranges = append(ranges, revRange{max(p.first, table.upTo+1), p.first + pageSize - 1})
		}
	}
	j.mu.Unlock()

	for _, writes := range [][]Write{table.writes, fetched} {
		for _, w := range writes {
			ranges = appendRange(ranges, revRange{w.Rev, w.Rev})
		}
	}
	slices.SortFunc(ranges, func(a, b revRange) int { return cmp.Compare(a.first, b.first) })

	joined := ranges[:0]
	for _, r := range ranges {
		joined = appendRange(joined, r)
	}
	return joined
}

// appendRange appends r, or extends the last range if r begins in it or right after it.
func appendRange(ranges []revRange, r revRange) []revRange {
	if n := len(ranges); n > 0 && r.first >= ranges[n-1].first && r.first <= ranges[n-1].last+1 {
		ranges[n-1].last = max(ranges[n-1].last, r.last)
		return ranges
	}
	return append(ranges, r)
}

// Retained returns the revision of the store in the last call of [Journal.Retain].
func (j *Journal) Retained() int64 { return j.authorTable().upTo }

// Missed returns the last revision whose write this member has yet to fetch from the others, or 0.
func (j *Journal) Missed() int64 { return j.authorTable().missed }

// NoteMissed records that the journal may lack writes up to rev that other members have.
func (j *Journal) NoteMissed(rev int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.authors.missed = max(j.authors.missed, rev)
}

// NoteFetched records that the other members' writes up to rev have been fetched.
func (j *Journal) NoteFetched(rev int64) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.authors.missed <= rev {
		j.authors.missed = 0
	}
}

func (j *Journal) authorTable() authorTable {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.authors
}
