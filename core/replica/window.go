package replica

import (
	"cmp"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
)

// A Window implements raft.Storage with a contiguous run of log entries that are already on disk.
// It keeps them in memory, because raft reads entries while it handles a message, and a disk read
// would block the raft loop. The Replica owns the Window.
type Window struct {
	// The field first is the position of the entry just before ents[0]. Raft needs the term of that
	// entry.
	first Position
	ents  []*raftpb.Entry
	bytes int // total size of the entries' payloads

	hard *raftpb.HardState
	conf *raftpb.ConfState
	// snapshot returns the metadata of the current state; see Config.Snapshot.
	snapshot func() (*raftpb.Snapshot, error)

	// The pins map has an entry for each follower that is receiving a checkpoint. The value is the
	// checkpoint's index. Log entries after that index are retained; otherwise the follower would
	// need another checkpoint right after this one.
	pins     map[uint64]uint64
	keep     int // bytes of applied entries kept for slow followers
	maxBytes int // size above which even entries that a follower still needs are dropped
}

// A Position identifies a log entry.
type Position struct{ Index, Term uint64 }

func newWindow(c *Config) *Window {
	w := &Window{
		first: c.Start, hard: c.HardState, conf: c.ConfState,
		snapshot: c.Snapshot, pins: map[uint64]uint64{},
		keep: c.KeepBytes, maxBytes: c.KeepBytes + cmp.Or(c.PinnedBytes, 256<<20),
	}
	w.append(c.Entries)
	return w
}

// InitialState implements raft.Storage.
func (w *Window) InitialState() (*raftpb.HardState, *raftpb.ConfState, error) {
	return w.hard, w.conf, nil
}

// Entries implements raft.Storage.
func (w *Window) Entries(lo, hi, maxSize uint64) ([]*raftpb.Entry, error) {
	if lo <= w.first.Index {
		return nil, raft.ErrCompacted
	}
	if hi > w.last()+1 {
		return nil, raft.ErrUnavailable
	}
	ents := w.ents[lo-w.first.Index-1 : hi-w.first.Index-1]
	var size uint64
	for i, e := range ents {
		size += uint64(len(e.GetData())) + entryOverhead
		if size > maxSize && i > 0 {
			ents = ents[:i]
			break
		}
	}
	return ents[:len(ents):len(ents)], nil
}

// Term implements raft.Storage.
func (w *Window) Term(i uint64) (uint64, error) {
	switch {
	case i < w.first.Index:
		return 0, raft.ErrCompacted
	case i == w.first.Index:
		return w.first.Term, nil
	case i > w.last():
		return 0, raft.ErrUnavailable
	}
	return w.ents[i-w.first.Index-1].GetTerm(), nil
}

// FirstIndex implements raft.Storage.
func (w *Window) FirstIndex() (uint64, error) { return w.first.Index + 1, nil }

// LastIndex implements raft.Storage.
func (w *Window) LastIndex() (uint64, error) { return w.last(), nil }

// Snapshot implements raft.Storage. It returns only metadata; the data is streamed separately.
func (w *Window) Snapshot() (*raftpb.Snapshot, error) { return w.snapshot() }

func (w *Window) last() uint64 { return w.first.Index + uint64(len(w.ents)) }

// append adds entries that are already on disk. If the window has an entry with the same index as a
// new one, that entry and all later ones are replaced.
func (w *Window) append(ents []*raftpb.Entry) {
	if len(ents) == 0 {
		return
	}
	at := ents[0].GetIndex()
	if at <= w.first.Index {
		// Skip the entries that a later checkpoint already includes.
		skip := w.first.Index + 1 - at
		if skip >= uint64(len(ents)) {
			return
		}
		ents, at = ents[skip:], w.first.Index+1
	}
	if at > w.last()+1 {
		panic(fmt.Sprintf("replica: cannot append entries starting at index %d to a log that ends at index %d", at, w.last()))
	}
	keep := at - w.first.Index - 1
	for _, e := range w.ents[keep:] {
		w.bytes -= len(e.GetData())
	}
	if keep < uint64(len(w.ents)) {
		// Force a copy, because raft may still hold slices of the overwritten entries.
		w.ents = w.ents[:keep:keep]
	}
	w.ents = append(w.ents, ents...)
	for _, e := range ents {
		w.bytes += len(e.GetData())
	}
}

// reset discards all entries. The log continues after position p.
func (w *Window) reset(p Position, conf *raftpb.ConfState) {
	w.first, w.ents, w.bytes, w.conf = p, nil, 0, conf
}

// trim drops the oldest applied entries, keeping about w.keep bytes of them. It does nothing until
// that limit is exceeded by 25%, so that a busy log is not copied on every call.
func (w *Window) trim(applied uint64) {
	keep := w.keep
	if len(w.conf.GetVoters())+len(w.conf.GetLearners()) == 1 {
		keep = min(keep, keepAlone)
	}
	if w.bytes <= keep+keep/4 {
		return
	}
	limit := applied
	if w.bytes <= w.maxBytes {
		for _, i := range w.pins {
			limit = min(limit, i)
		}
	}
	n := 0
	for n < len(w.ents) && w.bytes > keep && w.ents[n].GetIndex() <= limit {
		w.bytes -= len(w.ents[n].GetData())
		n++
	}
	if n == 0 {
		return
	}
	last := w.ents[n-1]
	w.first = Position{last.GetIndex(), last.GetTerm()}
	w.ents = append([]*raftpb.Entry(nil), w.ents[n:]...)
}

const (
	entryOverhead = 16        // approximate encoding overhead per entry
	keepAlone     = 256 << 10 // bytes of applied entries kept in a single-member cluster
)
