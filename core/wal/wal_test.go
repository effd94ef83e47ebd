package wal_test

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

var md = wal.Metadata{NodeID: 0xabc, ClusterID: 0xdef}

func config(fsys vfs.FS, segment int64) wal.Config {
	return wal.Config{FS: fsys, Dir: "/data/wal", SegmentSize: segment, Now: func() time.Time { return time.Unix(1, 0) }}
}

func entry(index, term uint64, data string) *raftpb.Entry {
	typ := raftpb.EntryNormal
	e := &raftpb.Entry{Index: &index, Term: &term, Type: &typ}
	if data != "" {
		e.Data = []byte(data)
	}
	return e
}

func hardState(term, vote, commit uint64) *raftpb.HardState {
	return &raftpb.HardState{Term: &term, Vote: &vote, Commit: &commit}
}

// text renders a log's content: hard state, start, and each entry.
func text(hs *raftpb.HardState, start wal.Position, ents []*raftpb.Entry) string {
	var b strings.Builder
	if hs == nil {
		b.WriteString("none")
	} else {
		fmt.Fprintf(&b, "%d/%d/%d", hs.GetTerm(), hs.GetVote(), hs.GetCommit())
	}
	fmt.Fprintf(&b, " (%d,%d)", start.Index, start.Term)
	for _, e := range ents {
		data := string(e.GetData())
		if len(data) > 20 {
			data = fmt.Sprintf("%s..%d", data[:8], len(data))
		}
		fmt.Fprintf(&b, " %d.%d", e.GetIndex(), e.GetTerm())
		if e.GetType() != raftpb.EntryNormal {
			fmt.Fprintf(&b, "c%d", e.GetType())
		}
		if data != "" {
			b.WriteString("=" + data)
		}
	}
	return b.String()
}

func content(r *wal.Recovered) string { return text(r.HardState, r.Start, r.Entries) }

func reopen(t testing.TB, cfg wal.Config) (*wal.Log, *wal.Recovered) {
	t.Helper()
	l, r, err := wal.Open(cfg)
	if err != nil {
		t.Fatalf("Open: %v", err)
	}
	if r.Metadata != md {
		t.Fatalf("metadata: got %+v, want %+v", r.Metadata, md)
	}
	return l, r
}

func TestLogRoundTrip(t *testing.T) {
	conf := entry(3, 2, "conf")
	typ := raftpb.EntryConfChangeV2
	conf.Type = &typ
	tests := []struct {
		name string
		run  func(l *wal.Log) error
		want string
	}{
		{"nothing", func(*wal.Log) error { return nil }, "none (0,0)"},
		{"a hard state alone", func(l *wal.Log) error { return l.Append(hardState(1, 2, 0), nil) }, "1/2/0 (0,0)"},
		{"entries of every kind", func(l *wal.Log) error {
			return l.Append(hardState(2, 7, 1), []*raftpb.Entry{entry(1, 1, ""), entry(2, 1, "b"), conf})
		}, "2/7/1 (0,0) 1.1 2.1=b 3.2c2=conf"},
		{"a tail replaced", func(l *wal.Log) error {
			return errors.Join(
				l.Append(nil, []*raftpb.Entry{entry(1, 1, "a"), entry(2, 1, "b"), entry(3, 1, "c")}), l.Sync(),
				l.Append(hardState(2, 0, 1), []*raftpb.Entry{entry(2, 2, "B")}), l.Sync())
		}, "2/0/1 (0,0) 1.1=a 2.2=B"},
		{"everything replaced", func(l *wal.Log) error {
			return errors.Join(l.Append(nil, []*raftpb.Entry{entry(1, 1, "a"), entry(2, 1, "b")}),
				l.Append(nil, []*raftpb.Entry{entry(1, 3, "A")}))
		}, "none (0,0) 1.3=A"},
		{"an entry larger than a segment", func(l *wal.Log) error {
			return errors.Join(l.Append(nil, []*raftpb.Entry{entry(1, 1, "a")}), l.Sync(),
				l.Append(nil, []*raftpb.Entry{entry(2, 1, strings.Repeat("x", 10000))}), l.Sync(),
				l.Append(nil, []*raftpb.Entry{entry(3, 1, "c")}))
		}, "none (0,0) 1.1=a 2.1=xxxxxxxx..10000 3.1=c"},
		{"a reset", func(l *wal.Log) error {
			return errors.Join(l.Append(hardState(1, 1, 1), []*raftpb.Entry{entry(1, 1, "a")}), l.Sync(),
				l.Append(nil, []*raftpb.Entry{entry(2, 1, "never synced")}),
				l.Reset(wal.Position{Index: 100, Term: 5}, hardState(5, 0, 100)),
				l.Append(nil, []*raftpb.Entry{entry(101, 6, "n")}))
		}, "5/0/100 (100,5) 101.6=n"},
		{"a reset that keeps the hard state", func(l *wal.Log) error {
			return errors.Join(l.Append(hardState(9, 9, 9), nil), l.Reset(wal.Position{Index: 9, Term: 9}, nil))
		}, "9/9/9 (9,9)"},
	}
	for _, tt := range tests {
		for _, closed := range []bool{true, false} {
			t.Run(fmt.Sprintf("%s/closed=%v", tt.name, closed), func(t *testing.T) {
				mem := vfs.NewMem()
				cfg := config(mem, 4096)
				l, err := wal.Create(cfg, md, wal.Position{})
				must.Do(t, err)
				must.Do(t, tt.run(l), l.Sync())
				if closed {
					must.Do(t, l.Close(), l.Close())
				} else {
					mem = mem.Crash(nil, vfs.CrashDrop)
					cfg.FS = mem
				}
				for range 3 { // each Open rewrites the tail, but the contents must not change
					l, r := reopen(t, cfg)
					if got := content(r); got != tt.want || r.Repaired != "" {
						t.Fatalf("got %s (%s), want %s", got, r.Repaired, tt.want)
					}
					must.Do(t, l.Close())
				}
			})
		}
	}
}

func TestSegmentsRotateAndAreReleased(t *testing.T) {
	mem := vfs.NewMem()
	cfg := config(mem, 4096)
	l, err := wal.Create(cfg, md, wal.Position{Index: 10, Term: 1})
	must.Do(t, err)
	for i := uint64(11); i <= 40; i++ {
		must.Do(t, l.Append(hardState(1, 1, i-1), []*raftpb.Entry{entry(i, 1, strings.Repeat("x", 500))}), l.Sync())
	}
	names, err := mem.ReadDir(cfg.Dir)
	must.Do(t, err)
	if len(names) != 5 || names[0] != "0000000000000001-000000000000000a.wal" {
		t.Fatalf("segments: got %q", names)
	}
	var size int64
	for _, name := range names {
		size += int64(len(readFile(t, mem, filepath.Join(cfg.Dir, name))))
	}
	if got := l.Size(); got != size {
		t.Errorf("Size: got %d, want %d", got, size)
	}
	must.Do(t, l.ReleaseBefore(25))
	released := l.Size()
	if released >= size {
		t.Error("ReleaseBefore released nothing")
	}
	l, r := reopen(t, wal.Config{FS: mem.Crash(nil, vfs.CrashDrop), Dir: cfg.Dir, SegmentSize: 4096})
	if r.Start.Index >= 25 || r.Start.Index < 10 || r.Start.Term != 1 {
		t.Errorf("start after release: got %+v, want just below 25", r.Start)
	}
	if want := int(40 - r.Start.Index); len(r.Entries) != want || r.HardState.GetCommit() != 39 {
		t.Errorf("got %d entries, commit %d, want %d, 39", len(r.Entries), r.HardState.GetCommit(), want)
	}
	must.Do(t, l.ReleaseBefore(1000))
	if l.Last() != (wal.Position{Index: 40, Term: 1}) {
		t.Errorf("Last after releasing all: %+v", l.Last())
	}
	must.Do(t, l.Append(nil, []*raftpb.Entry{entry(41, 2, "y")}), l.Close())
}

func TestRewrittenReleasedEntriesOnlyMoveStart(t *testing.T) {
	mem := vfs.NewMem()
	cfg := config(mem, 4096)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	big := strings.Repeat("x", 1000)
	must.Do(t, l.Append(nil, []*raftpb.Entry{entry(1, 1, big), entry(2, 1, big), entry(3, 1, big)}), l.Sync())
	// This append starts a new segment after entry 3. It also overwrites entries 2 and 3, which are
	// in the old segment.
	must.Do(t, l.Append(nil, []*raftpb.Entry{
		entry(2, 2, big), entry(3, 2, "c"), entry(4, 2, "d"), entry(5, 2, "e"),
	}), l.Sync())
	must.Do(t, l.ReleaseBefore(5), l.Close())
	l, r := reopen(t, cfg)
	if got, want := content(r), "none (2,2) 3.2=c 4.2=d 5.2=e"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	must.Do(t, l.Close())
}

func TestAppendRefusesGapsAndEntriesBelowTheStart(t *testing.T) {
	l, err := wal.Create(config(vfs.NewMem(), 4096), md, wal.Position{Index: 5, Term: 1})
	must.Do(t, err)
	for _, ents := range [][]*raftpb.Entry{
		{entry(7, 1, "")}, {entry(5, 1, "")}, {entry(6, 1, ""), entry(8, 1, "")},
	} {
		if err := l.Append(nil, ents); !errors.Is(err, wal.ErrOutOfOrder) {
			t.Errorf("entry %d: got %v, want ErrOutOfOrder", ents[0].GetIndex(), err)
		}
	}
	must.Do(t, l.Append(nil, []*raftpb.Entry{entry(6, 1, "")}), l.Close())
	if err := l.Append(nil, nil); !errors.Is(err, wal.ErrClosed) {
		t.Errorf("after Close: got %v, want ErrClosed", err)
	}
}

func TestOpenAndCreateReportExistence(t *testing.T) {
	cfg := config(vfs.NewMem(), 4096)
	if _, _, err := wal.Open(cfg); !errors.Is(err, wal.ErrNotExist) {
		t.Errorf("Open without a log: got %v, want ErrNotExist", err)
	}
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	must.Do(t, l.Close())
	if _, err := wal.Create(cfg, md, wal.Position{}); !errors.Is(err, wal.ErrExist) {
		t.Errorf("Create over a log: got %v, want ErrExist", err)
	}
	if _, err := wal.Create(wal.Config{}, md, wal.Position{}); err == nil {
		t.Error("a config without FS was accepted")
	}
}

func TestTheFirstFailedWriteOrSyncIsFinal(t *testing.T) {
	for _, kind := range []vfs.Kind{vfs.OpWrite, vfs.OpSync, vfs.OpPreallocate, vfs.OpRename, vfs.OpSyncDir, vfs.OpOpen} {
		for _, fault := range []error{syscall.EIO, &vfs.ShortWrite{N: 700, Err: syscall.ENOSPC}} {
			if kind == vfs.OpPreallocate && errors.Is(fault, syscall.ENOSPC) {
				// Skip this case: if preallocation finds the disk full, the log uses a smaller
				// segment instead of failing.
				continue
			}
			t.Run(fmt.Sprintf("%v/%v", kind, fault), func(t *testing.T) {
				mem := vfs.NewMem()
				armed := false
				cfg := config(vfs.NewFault(mem, func(op vfs.Op) error {
					if armed && op.Kind == kind {
						// fail only once, so that the test notices if the log wrongly retries
						armed = false
						return fault
					}
					return nil
				}), 4096)
				l, err := wal.Create(cfg, md, wal.Position{})
				must.Do(t, err)
				must.Do(t, l.Append(nil, []*raftpb.Entry{entry(1, 1, strings.Repeat("a", 2000))}), l.Sync())
				armed = true
				must.Do(t, l.Append(nil, []*raftpb.Entry{entry(2, 1, strings.Repeat("b", 2000))}))
				if err := l.Sync(); !errors.Is(err, wal.ErrFailed) || !errors.Is(err, errors.Unwrap(fault)) && !errors.Is(err, fault) {
					t.Fatalf("Sync: got %v, want ErrFailed and the cause", err)
				}
				for what, err := range map[string]error{
					"Append": l.Append(nil, nil), "Sync": l.Sync(),
					"Reset": l.Reset(wal.Position{}, nil), "ReleaseBefore": l.ReleaseBefore(9),
				} {
					if !errors.Is(err, wal.ErrFailed) {
						t.Errorf("%s after the failure: got %v, want ErrFailed", what, err)
					}
				}
				must.Do(t, l.Close())
				cfg.FS = mem
				l, r := reopen(t, cfg)
				if len(r.Entries) < 1 || r.Entries[0].GetIndex() != 1 {
					t.Errorf("the acknowledged entry is gone: %s", content(r))
				}
				must.Do(t, l.Close())
			})
		}
	}
}

func TestOneBatchIsOneWriteAndOneSync(t *testing.T) {
	fault := vfs.NewFault(vfs.NewMem(), nil)
	syncs, writes, bytes := 0, 0, 0
	cfg := config(fault, 1<<20)
	cfg.OnSync = func(time.Duration) { syncs++ }
	cfg.OnWrite = func(_ time.Duration, n int) { writes, bytes = writes+1, bytes+n }
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	must.Do(t, l.Append(hardState(1, 1, 0), nil), l.Sync()) // this one also writes zeros
	syncs, writes, bytes = 0, 0, 0
	ops := fault.Ops()
	for i := uint64(1); i <= 10; i++ {
		must.Do(t, l.Append(hardState(1, 1, i-1), []*raftpb.Entry{entry(i, 1, "data")}))
	}
	must.Do(t, l.Sync(), l.Sync())
	if got := fault.Ops() - ops; got != 2 || syncs != 1 || writes != 1 || bytes < 10*len("data") {
		t.Errorf("ten appends and a sync: got %d operations, %d syncs and %d writes of %d bytes reported, want 2, 1, 1", got, syncs, writes, bytes)
	}
	must.Do(t, l.Close())
}

func TestNoSyncNeverSyncs(t *testing.T) {
	mem := vfs.NewMem()
	fault := vfs.NewFault(mem, nil)
	must.Do(t, vfs.EnsureDir(fault, "/data/wal"))
	cfg := config(fault, 4096)
	cfg.NoSync = true
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	before := fault.Count(vfs.OpSyncDir) // do not count the sync of the parent directory by Create
	for i := uint64(1); i <= 20; i++ {
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(i, 1, strings.Repeat("a", 1000))}), l.Sync())
	}
	if n := fault.Count(vfs.OpSync) + fault.Count(vfs.OpSyncDir) - before; n != 0 {
		t.Errorf("got %d syncs, want none", n)
	}
	cfg.FS = mem.Crash(nil, vfs.CrashKeep)
	l, r := reopen(t, cfg)
	if len(r.Entries) != 20 {
		t.Errorf("after the process was killed: got %d entries, want 20", len(r.Entries))
	}
	must.Do(t, l.Close())
}

func TestRestartsDoNotAccumulateFiles(t *testing.T) {
	mem := vfs.NewMem()
	cfg := config(mem, 1<<16)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	for i := range uint64(50) {
		must.Do(t, l.Append(hardState(i+1, 0, 0), []*raftpb.Entry{entry(i+1, 1, "x")}), l.Sync())
		if i%2 == 0 {
			must.Do(t, l.Close())
		} else {
			mem = mem.Crash(nil, vfs.CrashKeep)
			cfg.FS = mem
		}
		l, _ = reopen(t, cfg)
	}
	names, err := mem.ReadDir(cfg.Dir)
	must.Do(t, err)
	if len(names) != 1 {
		t.Errorf("got %d files after 50 restarts, want 1: %q", len(names), names)
	}
	must.Do(t, l.Close())
}

func TestLogOnTheOperatingSystemSurvivesReopening(t *testing.T) {
	cfg := wal.Config{FS: vfs.OS(), Dir: filepath.Join(t.TempDir(), "a", "wal"), SegmentSize: 1 << 16}
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	rng := rand.New(rand.NewPCG(1, 1))
	for i := uint64(1); i <= 300; i++ {
		must.Do(t, l.Append(hardState(1, 1, i-1), []*raftpb.Entry{
			entry(i, 1, strings.Repeat("d", rng.IntN(2000))),
		}), l.Sync())
	}
	must.Do(t, l.Close())
	l, r := reopen(t, cfg)
	if len(r.Entries) != 300 || r.Repaired != "" {
		t.Errorf("got %d entries, repaired %q, want 300, nothing", len(r.Entries), r.Repaired)
	}
	must.Do(t, l.Close())
	names, err := os.ReadDir(cfg.Dir)
	must.Do(t, err)
	for _, n := range names {
		info, err := n.Info()
		must.Do(t, err)
		if info.Mode().Perm() != vfs.FilePerm {
			t.Errorf("%s: mode %v", n.Name(), info.Mode())
		}
	}
	if _, err := os.Stat(filepath.Join(cfg.Dir, "next.wal.tmp")); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("a temporary file was left behind: %v", err)
	}
}

// The log must keep working, and must reopen, on a disk without space for a full segment.
func TestLogContinuesOnNearlyFullDisk(t *testing.T) {
	const segment = 64 << 10
	mem := vfs.NewMem()
	cfg := config(mem, segment)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	next, value := uint64(1), strings.Repeat("x", 1000)
	write := func(n int) (err error) {
		for ; n > 0 && err == nil; n-- {
			err = errors.Join(l.Append(nil, []*raftpb.Entry{entry(next, 1, value)}), l.Sync())
			next++
		}
		return err
	}
	must.Do(t, write(segment/1000*3/2)) // fills half of the second segment
	// After a close or a kill, the log must reopen using only the space that it already holds.
	mem.SetCapacity(2*segment + 2000)
	for range 3 {
		must.Do(t, l.Close())
		l, _ = reopen(t, cfg)
		must.Do(t, write(1))
		l, _ = reopen(t, cfg)
		must.Do(t, write(1))
	}
	// A third segment uses the remaining space.
	mem.SetCapacity(2*segment + segment/2)
	must.Do(t, write(segment/1000*3/4))
	err = write(segment / 1000)
	if !errors.Is(err, wal.ErrFailed) || !errors.Is(err, syscall.ENOSPC) {
		t.Fatalf("a full disk: %v", err)
	}
	if _, _, err := wal.Open(cfg); !errors.Is(err, syscall.ENOSPC) || !strings.Contains(err.Error(), "free up disk space") {
		t.Errorf("a start on a full disk: %v", err)
	}
	mem.SetCapacity(0)
	l, r := reopen(t, cfg)
	acked := next - 2 // the last write failed
	if next = uint64(len(r.Entries)) + 1; next <= acked {
		t.Errorf("%d entries are left of %d", len(r.Entries), acked)
	}
	must.Do(t, write(1), l.Close())
}
