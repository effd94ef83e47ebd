package wal

import "github.com/musterhq/muster/internal/files/vfs"

const (
	// zeroStep is how far the file is zeroed at a time.
	zeroStep = 256 << 10
	// maxZeroedSync is the average size of a sync above which writing each byte twice costs more than
	// it saves.
	maxZeroedSync = zeroStep / 8
)

var zeros [zeroStep]byte

// zeroAhead writes zeros after the last batch, for the coming sync to store. A file system marks
// preallocated blocks as unwritten, so the first sync of each must also store metadata. The syncs
// into the zeroed space are spared that. The file's content and size do not change.
func (l *Log) zeroAhead() error {
	if l.cfg.NoSync || l.off == l.synced {
		return nil
	}
	l.syncSize += (l.off - l.synced - l.syncSize) / 8
	end := min(l.off-l.off%zeroStep+zeroStep, l.segs[len(l.segs)-1].size)
	if l.off <= l.zeroed || l.off == end || l.syncSize > maxZeroedSync {
		return nil
	}

	l.zeroed = end
	// A copy-on-write file system may lack space for the zeros, and still have some for batches.
	if _, err := l.file.WriteAt(zeros[:end-l.off], l.off); err != nil && !vfs.IsFull(err) {
		return l.fail(err)
	}
	return nil
}
