package wal_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestASegmentThatWasCutShortIsRefusedAtEveryStart(t *testing.T) {
	for _, closed := range []bool{false, true} {
		mem, names := filled(t, closed)
		whole := readFile(t, mem, names[1])
		used := len(bytes.TrimRight(whole, "\x00"))
		for size := range len(whole) + 1 {
			// The size of new segments follows the member's memory, so it may have changed.
			for _, segmentSize := range []int64{1024, 4096, 8192} {
				disk := mem.Crash(nil, vfs.CrashDrop)
				writeFile(t, disk, names[1], whole[:size])
				_, r, err := wal.Open(config(disk, segmentSize))
				if err == nil {
					if len(r.Entries) != 6 || r.Repaired != "" {
						t.Fatalf("closed %v, cut to %d: %d entries, %q", closed, size, len(r.Entries), r.Repaired)
					}
					continue
				}

				intact := size >= used+32 || closed && size >= used+8
				changed := !bytes.Equal(readFile(t, disk, names[1]), whole[:size])
				if intact || changed || !errors.Is(err, wal.ErrCorrupt) {
					t.Fatalf("closed %v, cut to %d of %d bytes: %v", closed, size, used, err)
				}
				r, err = wal.ReadIntact(config(disk, segmentSize), 0)
				if err != nil || len(r.Entries) < 4 || size >= used && len(r.Entries) != 6 {
					t.Fatalf("closed %v, cut to %d of %d bytes: rescued %v, %v", closed, size, used, r, err)
				}
			}
		}
	}
}

// lastSegment returns the path of the newest segment.
func lastSegment(t *testing.T, cfg wal.Config) string {
	t.Helper()
	names, err := cfg.FS.ReadDir(cfg.Dir)
	must.Do(t, err)
	return filepath.Join(cfg.Dir, names[len(names)-1])
}

func TestACutWithinAFirstBatchThatExceedsTheSegmentSizeIsRefused(t *testing.T) {
	cfg := config(vfs.NewMem(), 4096)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	must.Do(t, l.Append(nil, []*raftpb.Entry{entry(1, 1, strings.Repeat("x", 9000))}), l.Sync())
	name := lastSegment(t, cfg)
	writeFile(t, cfg.FS, name, readFile(t, cfg.FS, name)[:8192])
	if _, _, err := wal.Open(cfg); !errors.Is(err, wal.ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
}

// The batches fill their segments to each of the last few bytes, or exceed them. After each crash,
// a start on a full disk trims the last segment and fails, and is itself cut off at every step.
func TestNoCrashLooksLikeACut(t *testing.T) {
	crashAtEachStep := func(mem *vfs.Mem, then func(*vfs.Mem)) vfs.FS {
		return vfs.NewFault(mem, func(op vfs.Op) error {
			if op.Kind.Changes() {
				for _, mode := range []vfs.CrashMode{vfs.CrashDrop, vfs.CrashKeep, vfs.CrashRandom, vfs.CrashTorn} {
					then(mem.Crash(rand.New(rand.NewPCG(uint64(mode), uint64(op.Seq))), mode))
				}
			}
			return nil
		})
	}
	stride := 8
	if testing.Short() {
		stride *= 6
	}
	for length := 3520; length <= 3570; length += stride {
		g := &rig{t: t, mem: vfs.NewMem(), allowed: []model{{}}}
		check := func(disk *vfs.Mem) {
			_, err := wal.Read(config(disk, 1<<20)) // as after a full disk, or a change of memory
			must.Do(t, err)
			g.check(disk, "after a crash")
		}
		disk := crashAtEachStep(g.mem, func(crashed *vfs.Mem) {
			if g.log == nil {
				return
			}
			crashed.SetCapacity(1)
			if _, _, err := wal.Open(config(crashAtEachStep(crashed, func(again *vfs.Mem) {
				again.SetCapacity(0)
				check(again)
			}), 4096)); !errors.Is(err, syscall.ENOSPC) {
				t.Fatalf("length %d: a start on a full disk: %v", length, err)
			}
			crashed.SetCapacity(0)
			check(crashed)
		})
		var err error
		g.log, err = wal.Create(config(disk, 4096), md, wal.Position{})
		must.Do(t, err)
		for i, n := range []int{length, 700, 1500, 9000, length} {
			g.append(nil, entry(uint64(i+1), 1, strings.Repeat("x", n)))
			g.sync()
		}
		must.Do(t, g.log.Close())
	}
}

func TestASegmentWithoutASizeIsRefusedOnlyIfNoReleaseCouldHaveLeftIt(t *testing.T) {
	// Each batch takes 300,032 bytes.
	const first, second = 512 + 300_032, 512 + 2*300_032
	cfg := config(vfs.NewMem(), 4<<20)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	for i := range uint64(2) {
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 300_000))}), l.Sync())
	}
	name := lastSegment(t, cfg)
	whole := wal.WithoutSize(readFile(t, cfg.FS, name))

	const refused = -1
	for what, c := range map[string]struct{ size, entries int }{
		"intact":                        {len(whole), 2},
		"filled on a nearly full disk":  {second + 8, 2},
		"trimmed by 0.8.0":              {second, 2},
		"trimmed by 0.9.0":              {second + 24, 2},
		"torn, and trimmed by 0.9.0":    {first + 24, 1},
		"torn while the file grew":      {280_000, 0},
		"cut within the first batch":    {4096, refused},
		"cut within the first's header": {520, refused},
		"cut within a later batch":      {512 << 10, refused},
	} {
		writeFile(t, cfg.FS, name, whole[:c.size])
		r, err := wal.Read(cfg)
		if errors.Is(err, wal.ErrCorrupt) != (c.entries == refused) || err == nil && len(r.Entries) != c.entries {
			t.Errorf("%s: got %v, want %d entries", what, err, c.entries)
		}
	}
}

func TestASegmentWithoutASizeThatEndsWithAPageWasCutShort(t *testing.T) {
	cfg := config(vfs.NewMem(), 1<<20)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	for i := range uint64(100) { // each batch takes 64 bytes, so one ends at offset 4096
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 35))}), l.Sync())
	}
	name := lastSegment(t, cfg)
	writeFile(t, cfg.FS, name, wal.WithoutSize(readFile(t, cfg.FS, name))[:4096])
	if _, err := wal.Read(cfg); !errors.Is(err, wal.ErrCorrupt) || !strings.Contains(err.Error(), "offset 4096") {
		t.Errorf("got %v, want ErrCorrupt at offset 4096", err)
	}
}

func TestALogWithoutItsNewestSegmentIsRefused(t *testing.T) {
	cfg := config(vfs.NewMem(), 4096)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	for i := range uint64(3) { // the third starts a segment
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(i+1, 1, strings.Repeat("x", 1500))}), l.Sync())
	}
	must.Do(t, cfg.FS.Remove(lastSegment(t, cfg)))

	if _, _, err := wal.Open(cfg); !errors.Is(err, wal.ErrCorrupt) {
		t.Errorf("got %v, want ErrCorrupt", err)
	}
	if r, err := wal.ReadIntact(cfg, 0); err != nil || len(r.Entries) != 2 {
		t.Errorf("rescued %v, %v; want 2 entries", r, err)
	}
}
