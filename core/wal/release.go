package wal

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/internal/base/simbug"
)

// rotate closes the open segment and starts the next one, with space for a batch of at least the
// given size.
func (l *Log) rotate(room int64) error {
	if simbug.On(simbug.SegmentUnsynced) {
		l.synced = l.off
	}
	// The next segment's header states that this file is durable up to l.off, so sync this file
	// first.
	if err := l.sync(); err != nil {
		return err
	}
	old := l.file
	open := l.segs[len(l.segs)-1]
	h := header{md: l.md, seq: open.seq + 1, pos: l.written.last, hard: l.written.hard, prevEnd: l.off}
	if err := l.beginSegment(h, nil, room); err != nil {
		return err
	}
	l.cfg.trim(&l.segs[len(l.segs)-2], h.prevEnd)
	return old.Close()
}

// ReleaseBefore removes the leading segments that hold only entries with an
// index below the given one. The open segment always stays.
func (l *Log) ReleaseBefore(index uint64) error {
	if err := l.checkUsable(); err != nil {
		return err
	}
	for len(l.segs) > 1 && l.segs[0].max < index {
		l.index.release(l.segs[0].seq)
		// Make each removal durable before the next. A crash then never leaves a gap between
		// segments, so Open can treat a gap as corruption.
		if err := l.remove(l.segs[0].name); err != nil {
			return fmt.Errorf("wal: release before %d: %w", index, err)
		}
		l.segs = l.segs[1:]
	}
	return nil
}

// RecentStart returns the highest argument for ReleaseBefore that keeps at least a quarter of a
// segment of the newest data.
func (l *Log) RecentStart() uint64 {
	size, end := int64(0), l.off
	for _, s := range slices.Backward(l.segs) {
		if size += end - headerSize; size >= l.cfg.SegmentSize/4 {
			return s.pos.Index + 1
		}
		end = s.prevEnd
	}
	return 0
}

func (l *Log) remove(name string) error {
	if err := l.cfg.FS.Remove(filepath.Join(l.cfg.Dir, name)); err != nil {
		return err
	}
	return l.cfg.syncDir()
}

// Reset discards the whole log, including buffered data. It is called after a checkpoint at
// position p was installed, and the next entry has index p.Index+1. If hs is not nil, it replaces
// the hard state. The change is durable when Reset returns; a crash during Reset leaves either the
// old log or the new one.
func (l *Log) Reset(p Position, hs *raftpb.HardState) error {
	if err := l.checkUsable(); err != nil {
		return err
	}
	after := state{last: p, hard: l.buffered.hard}
	if hs != nil {
		after.hard = hardStateOf(hs)
	}
	obsolete, old := l.segs, l.file
	h := header{md: l.md, seq: obsolete[len(obsolete)-1].seq + 1, pos: p, hard: after.hard, reset: true}
	l.segs = nil
	if err := l.beginSegment(h, nil, 0); err != nil {
		l.segs = obsolete
		return l.fail(err)
	}
	l.buf, l.maxIndex = l.buf[:0], 0
	l.buffered, l.written = after, after
	if err := old.Close(); err != nil {
		return l.fail(err)
	}
	for _, s := range obsolete {
		if err := l.remove(s.name); err != nil {
			// This failure is harmless: the new segment's header already marks the old segments as
			// obsolete, and the next Open retries the removal.
			l.cfg.Logger.Warn("could not remove an obsolete log segment", "file", s.name, "err", err)
		}
	}
	return nil
}

// trim truncates a finished segment to its valid part. That frees space, and makes the segment look
// cut short if its successor is lost. The log works without it, so a failure is only logged.
func (c Config) trim(seg *segment, end int64) {
	f, err := c.FS.OpenFile(filepath.Join(c.Dir, seg.name), os.O_RDWR, 0)
	if err == nil {
		err = errors.Join(f.Truncate(end), f.Close())
	}
	if err != nil {
		c.Logger.Warn("could not trim a log segment", "file", seg.name, "err", err)
		return
	}
	seg.size = end
}
