package wal

import (
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// keepBefore is the size of the entries up to Config.Checkpoint that a recovery keeps in memory. The
// files reach back to the older checkpoint, and may hold more than the member has memory.
const keepBefore = 8 << 20

// entryMemory is roughly the memory that an entry takes in addition to its data.
const entryMemory = 128

func (r *recovery) hardState(h hardState) {
	r.state.hard = h
	r.skipCommitted()
}

// entrySlab holds an entry together with the values that its pointer fields point to, so that they
// take one allocation.
type entrySlab struct {
	entry       raftpb.Entry
	term, index uint64
	typ         raftpb.EntryType
}

func (r *recovery) entry(pos Position, typ raftpb.EntryType, data []byte) error {
	first := r.segs[0]
	switch {
	case pos.Index == 0, pos.Index > r.state.last.Index+1:
		return fmt.Errorf("entry %d is out of sequence after entry %d", pos.Index, r.state.last.Index)
	case pos.Index <= first.pos.Index && (first.seq == 1 || first.reset):
		return fmt.Errorf("entry %d precedes the log's start at %d", pos.Index, first.pos.Index)
	}

	r.maxIndex = max(r.maxIndex, pos.Index)
	r.state.last = pos
	r.terms.noteTerm(pos)
	if pos.Index <= r.cfg.Checkpoint {
		r.covered += int64(len(data))
	}

	if pos.Index <= r.start.Index {
		// This entry overwrites one that was forgotten, or one in a segment that ReleaseBefore later
		// removed. It is not needed either, so it only moves the start.
		r.start, r.entries, r.loaded = pos, nil, 0
		return nil
	}

	if len(r.slab) == 0 {
		r.slab = make([]entrySlab, 64)
	}
	s := &r.slab[0]
	r.slab = r.slab[1:]
	s.term, s.index, s.typ = pos.Term, pos.Index, typ
	s.entry.Term, s.entry.Index, s.entry.Type = &s.term, &s.index, &s.typ
	if len(data) > 0 {
		s.entry.Data = data
	}

	kept := pos.Index - r.start.Index - 1
	for _, overwritten := range r.entries[kept:] {
		r.loaded -= int64(len(overwritten.Data))
	}
	r.entries = append(r.entries[:kept], &s.entry)
	r.loaded += int64(len(data))
	for pos.Index <= r.cfg.Checkpoint && r.loaded-int64(len(r.entries[0].Data)) >= keepBefore {
		r.forgetOldest()
	}
	return nil
}

// skipCommitted forgets the committed entries that exceed Config.MaxLoad.
func (r *recovery) skipCommitted() {
	// Unless the log continues a checkpoint, the caller has no state to which they could be applied.
	if r.cfg.MaxLoad == 0 || r.cfg.Checkpoint == 0 || r.segs[0].pos.Index > r.cfg.Checkpoint {
		return
	}

	for r.start.Index < r.state.hard.commit && r.loaded+int64(len(r.entries))*entryMemory > r.cfg.MaxLoad {
		if r.start.Index >= r.cfg.Checkpoint {
			r.skipped += int64(len(r.entries[0].Data)) + entryMemory
		}
		r.forgetOldest()
	}
}

// forgetOldest moves the start past the first entry.
func (r *recovery) forgetOldest() {
	e := r.entries[0]
	r.start = Position{e.GetIndex(), e.GetTerm()}
	r.loaded -= int64(len(e.Data))
	e.Data = nil // its slab stays in memory
	r.entries = r.entries[1:]
}
