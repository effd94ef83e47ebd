package mvcc

import (
	"math"

	"github.com/musterhq/muster/internal/base/simbug"
)

// compaction tracks the background work that frees compacted versions.
type compaction struct {
	done int64 // revision up to which obsolete versions have been marked dead
	// target is the revision up to which the current pass marks versions. Between passes, it equals
	// the field done.
	target int64
	seq    uint64
	sweep  int // next chunk to examine
	state  phase
	merge  merge
}

type phase uint8

const (
	idle phase = iota
	marking
	sweeping
	merging
)

// A merge copies the live entries of the sealed chunks [i, j) into one new chunk.
type merge struct {
	i, j int
	at   position
	out  chunk
}

// CompactStep processes up to n records to free the memory of compacted versions, and reports
// whether work remains. It has no effect that a reader can observe. The goroutine that applies
// commands calls it between batches.
//
// It first scans the records of the newly compacted revisions. For each record, it marks the
// version that the record replaced as dead. It then rewrites chunks that are more than half dead,
// and merges adjacent chunks that together fit into half a chunk. Memory therefore stays below
// twice the live data plus a constant, and at least one byte is freed for each byte copied.
func (s *Store) CompactStep(n int) (more bool) {
	s.mustBeIdle("CompactStep")
	c := &s.physical
	for n > 0 {
		switch c.state {
		case idle:
			if s.compactRev <= c.done {
				return false
			}
			// Start at the previously compacted revision, whose tombstones can now be freed.
			c.target, c.state, c.seq = s.compactRev, marking, s.h.next
			if p := s.h.seekRev(c.done); p.chunk <= len(s.h.sealed) && p.i < s.h.chunkAt(p.chunk).len() {
				c.seq = s.h.chunkAt(p.chunk).seq(p.i)
			}
		case marking:
			n -= s.mark(n)
		case sweeping:
			n--
			s.sweepChunk()
		case merging:
			n -= s.copyLive(n)
		}
	}
	return c.state != idle || s.compactRev > c.done
}

// mark scans up to n records and marks as dead the versions that those records make obsolete.
func (s *Store) mark(n int) (read int) {
	c := &s.physical
	ended := true
	start := s.h.chunkOf(c.seq)
	s.h.each(position{start, s.h.chunkAt(start).lowerBound(c.seq)}, func(p position, seq uint64, e entry) bool {
		main := e.main()
		if simbug.On(simbug.CompactTooFar) && main == c.target+1 {
			main--
		}
		if main > c.target {
			return false
		}
		if read == n {
			c.seq, ended = seq, false
			return false
		}
		read++
		if prev := e.prev(); prev != 0 && main > c.done {
			if p, ok := s.h.locate(prev); ok {
				s.h.markDead(p)
			}
		}
		if simbug.On(simbug.DropTombstone) {
			main--
		}
		if e.tombstone() && main < c.target {
			s.h.markDead(p)
			s.unindex(e.key(), seq)
		}
		return true
	})
	if ended {
		c.done, c.state, c.sweep = c.target, sweeping, 0
	}
	return max(read, 1)
}

// markDead marks the entry at p as dead. It is idempotent.
func (h *history) markDead(p position) {
	c := h.chunkAt(p.chunk)
	if !c.dead.has(p.i) {
		c.dead.add(p.i, len(c.entry(p.i)))
	}
}

// unindex removes key from the index if its newest version is still the tombstone with sequence
// number seq.
func (s *Store) unindex(key []byte, seq uint64) {
	if ref, ok := lookup(&s.h, s.index.root, key); !ok || ref != seq|tombItem {
		return
	}
	leaf, pos, _, _ := s.index.seek(&s.h, key)
	s.index.remove(&s.h, leaf, pos)
}

// liveBytes returns the size of the entries that are not dead.
func (c *chunk) liveBytes() int { return len(c.buf) - c.dead.bytes }

// sweepChunk examines one sealed chunk and starts a merge if that is worthwhile. The last chunk,
// which is still being appended to, is not examined until it is sealed.
func (s *Store) sweepChunk() {
	c, h := &s.physical, &s.h
	if c.sweep >= len(h.sealed) {
		c.state = idle
		return
	}
	i := c.sweep
	first := h.sealed[i]
	living, worth := first.liveBytes(), first.dead.bytes > len(first.buf)/2
	j := i + 1
	for ; j < len(h.sealed); j++ {
		next := h.sealed[j]
		if living+next.liveBytes() > h.size/2 || next.seq(next.len()-1)-first.first > math.MaxUint32 {
			break
		}
		living, worth = living+next.liveBytes(), true
	}
	if !worth {
		c.sweep++
		return
	}
	entries := 0
	for _, x := range h.sealed[i:j] {
		entries += x.len() - x.dead.count
	}
	c.merge = merge{i: i, j: j, at: position{i, 0}, out: chunk{
		buf: make([]byte, 0, living), offs: make([]uint32, 0, entries), seqs: make([]uint32, 0, entries),
	}}
	c.state = merging
}

// copyLive continues the current merge for up to n entries. The entries being copied stay live for
// the whole merge, because entries are marked dead only in the marking phase.
func (s *Store) copyLive(n int) (read int) {
	c, h := &s.physical, &s.h
	m := &c.merge
	out := &m.out
	for ; m.at.chunk < m.j; m.at = (position{m.at.chunk + 1, 0}) {
		src := h.sealed[m.at.chunk]
		for ; m.at.i < src.len(); m.at.i++ {
			if read == n {
				return read
			}
			read++
			if src.dead.has(m.at.i) {
				continue
			}
			if out.len() == 0 {
				out.first = src.seq(m.at.i)
			}
			out.seqs = append(out.seqs, uint32(src.seq(m.at.i)-out.first))
			out.offs = append(out.offs, uint32(len(out.buf)))
			out.buf = append(out.buf, src.entry(m.at.i)...)
		}
	}
	switch last := out.len() - 1; {
	case last < 0:
		h.replace(m.i, m.j, nil)
	default:
		if out.seqs[last] == uint32(last) {
			out.seqs = nil // the sequence numbers are consecutive, so they need not be stored
		}
		done := *out
		h.replace(m.i, m.j, &done)
		c.sweep++
	}
	m.out = chunk{}
	c.state = sweeping
	return max(read, 1)
}
