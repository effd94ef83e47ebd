package wal_test

import (
	"errors"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

// syncEach appends and syncs n entries, whose sizes repeat the given ones. It returns their total.
func syncEach(t *testing.T, l *wal.Log, n int, sizes ...int) (total int) {
	t.Helper()
	for i := range n {
		size := sizes[i%len(sizes)]
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(l.Last().Index+1, 1, strings.Repeat("x", size))}), l.Sync())
		total += size
	}
	return total
}

func TestSmallSyncsRarelyReachUnwrittenBlocks(t *testing.T) {
	const block, syncs = 4096, 1000
	var written int64 // the number of blocks of the newest file that have been written
	reached := 0
	disk := vfs.NewFault(vfs.NewMem(), func(op vfs.Op) error {
		blocks := (op.Off + int64(op.Len) + block - 1) / block
		if op.Kind == vfs.OpWrite && (op.Off == 0 || blocks > written) {
			written, reached = blocks, reached+1
		}
		return nil
	})
	l, err := wal.Create(config(disk, 1<<20), md, wal.Position{})
	must.Do(t, err)
	syncEach(t, l, 3, 1<<20) // these must not stop the zeroing for long

	reached = 0
	syncEach(t, l, syncs, 3000)
	if reached > syncs/20 {
		t.Errorf("%d writes of %d syncs reached unwritten blocks", reached, syncs)
	}
	must.Do(t, l.Close())
}

func TestLargeBatchesAreWrittenOnce(t *testing.T) {
	for _, sizes := range [][]int{{100_000}, {300_000}, {300_000, 100, 100, 100}} {
		written := 0
		cfg := config(vfs.NewFault(vfs.NewMem(), func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite {
				written += op.Len
			}
			return nil
		}), 4<<20)
		l, err := wal.Create(cfg, md, wal.Position{})
		must.Do(t, err)
		if total := syncEach(t, l, 100, sizes...); written > total+total/20 {
			t.Errorf("sizes %v: wrote %d bytes for entries of %d", sizes, written, total)
		}
		must.Do(t, l.Close())
	}
}

func TestAFailureToZeroStopsTheLogUnlessTheDiskIsFull(t *testing.T) {
	for _, cause := range []error{syscall.ENOSPC, syscall.EIO} {
		mem := vfs.NewMem()
		l, err := wal.Create(config(vfs.NewFault(mem, func(op vfs.Op) error {
			if op.Kind == vfs.OpWrite && op.Len > 4096 {
				return &vfs.ShortWrite{N: 1000, Err: cause}
			}
			return nil
		}), 1<<20), md, wal.Position{})
		must.Do(t, err)

		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(1, 1, "x")}))
		err = l.Sync()
		if !vfs.IsFull(cause) {
			if !errors.Is(err, wal.ErrFailed) {
				t.Errorf("%v: got %v, want ErrFailed", cause, err)
			}
			continue
		}
		must.Do(t, err)
		syncEach(t, l, 99, 100)
		r, err := wal.Read(config(mem.Crash(nil, vfs.CrashDrop), 1<<20))
		if err != nil || len(r.Entries) != 100 {
			t.Errorf("%v: got %v, want 100 entries", cause, err)
		}
	}
}

func TestACrashWhileZeroingLosesNothing(t *testing.T) {
	mem, acknowledged := vfs.NewMem(), 0
	l, err := wal.Create(config(vfs.NewFault(mem, func(op vfs.Op) error {
		if acknowledged == 0 || !op.Kind.Changes() {
			return nil
		}
		for _, mode := range []vfs.CrashMode{vfs.CrashRandom, vfs.CrashTorn} {
			crashed := mem.Crash(rand.New(rand.NewPCG(uint64(mode), uint64(op.Seq))), mode)
			if r, err := wal.Read(config(crashed, 600_000)); err != nil || len(r.Entries) < acknowledged {
				t.Fatalf("%v crash at step %d, after %d entries: %v", mode, op.Seq, acknowledged, err)
			}
		}
		return nil
	}), 600_000), md, wal.Position{})
	must.Do(t, err)
	for ; acknowledged < 35; acknowledged++ { // three steps of zeros, and a new segment
		syncEach(t, l, 1, 20_000)
	}
	must.Do(t, l.Close())
}
