package wal

import (
	"cmp"
	"slices"
	"sort"
	"sync"
)

// markInterval is the distance between marks, and so about the most that a Reader reads to find its
// first entry.
const markInterval = 256 << 10

// An index tells Readers where the log's entries are. It is the only state that a Log shares with
// them, and nobody holds its lock during I/O.
type index struct {
	mu      sync.Mutex // guards the fields below
	extents []extent   // oldest first, with consecutive sequence numbers
	// terms holds the log's start, and then the first entry of each later term. Overwritten entries
	// are not included.
	terms  []Position
	closed bool
}

// An extent is the part of a segment that holds valid batches.
type extent struct {
	name  string
	seq   uint64
	seed  uint32
	end   int64
	marks marks
}

// A mark is the offset of a batch, and the index of the log's last entry before that batch was
// written. Every entry with a higher index is therefore stored at or after the mark.
type mark struct {
	off  int64
	last uint64
}

type marks []mark

// add appends m unless it is close to the previous mark.
func (ms marks) add(m mark) marks {
	if len(ms) > 0 && m.off-ms[len(ms)-1].off < markInterval {
		return ms
	}
	return append(ms, m)
}

// begin adds a segment whose batches end at the offset end.
func (x *index) begin(s segment, end int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if s.reset || len(x.extents) == 0 {
		x.extents, x.terms = nil, []Position{s.pos}
	} else {
		// Open may have moved the last batches of the previous segment into this one.
		prev := &x.extents[len(x.extents)-1]
		prev.end = s.prevEnd
		prev.marks = slices.DeleteFunc(prev.marks, func(m mark) bool { return m.off > prev.end })
	}
	e := extent{name: s.name, seq: s.seq, seed: crcSeed(s.salt, s.seq), end: end, marks: s.marks}
	e.marks = e.marks.add(mark{headerSize, s.pos.Index})
	x.extents = append(x.extents, e)
}

// wrote records a batch of the last segment, which starts at m and ends at the offset end.
func (x *index) wrote(m mark, end int64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	e := &x.extents[len(x.extents)-1]
	e.end, e.marks = end, e.marks.add(m)
}

// noteTerm records an entry. Only one that starts a term or overwrites others has an effect.
func (x *index) noteTerm(p Position) {
	x.mu.Lock()
	defer x.mu.Unlock()
	n := len(x.terms)
	for n > 0 && x.terms[n-1].Index >= p.Index {
		n--
	}
	if x.terms = x.terms[:n]; n == 0 || x.terms[n-1].Term != p.Term {
		x.terms = append(x.terms, p)
	}
}

// release forgets the segments up to the sequence number seq.
func (x *index) release(seq uint64) {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.extents = slices.DeleteFunc(x.extents, func(e extent) bool { return e.seq <= seq })
}

func (x *index) close() {
	x.mu.Lock()
	defer x.mu.Unlock()
	x.closed = true
}

// termOf returns the term of the entry at index i, and the highest index up to limit that has the
// same term.
func (x *index) termOf(i, limit uint64) (term, last uint64, err error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	n := sort.Search(len(x.terms), func(n int) bool { return x.terms[n].Index > i })
	if n == 0 {
		return 0, 0, ErrReleased
	}
	if n < len(x.terms) {
		limit = min(limit, x.terms[n].Index-1)
	}
	return x.terms[n-1].Term, limit, nil
}

// seek returns the latest place from which a Reader finds the entry at index i.
func (x *index) seek(i uint64) (_ extent, off int64, _ error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	// Overwrites make indexes go backwards, so the marks are not sorted.
	for _, e := range slices.Backward(x.extents) {
		for _, m := range slices.Backward(e.marks) {
			if m.last < i {
				e.marks = nil
				return e, m.off, nil
			}
		}
	}
	return extent{}, 0, ErrReleased
}

// extent returns the segment with the sequence number seq, without its marks, and reports whether
// it is the last one.
func (x *index) extent(seq uint64) (_ extent, last bool, _ error) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.closed {
		return extent{}, false, ErrClosed
	}
	n, ok := slices.BinarySearchFunc(x.extents, seq, func(e extent, seq uint64) int { return cmp.Compare(e.seq, seq) })
	if !ok {
		return extent{}, false, ErrReleased
	}
	e := x.extents[n]
	e.marks = nil
	return e, n == len(x.extents)-1, nil
}
