package wal_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/modeltest"
	"github.com/musterhq/muster/internal/testutil/must"
)

// readEntry returns the next entry of r.
func readEntry(r *wal.Reader, committed uint64) (*raftpb.Entry, error) {
	h, err := r.Next(committed)
	if err != nil {
		return nil, err
	}
	data := make([]byte, h.Size)
	if _, err := io.ReadFull(r, data); err != nil {
		return nil, err
	}
	if n, err := r.Read(make([]byte, 1)); n != 0 || !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("reading past the end of entry %d: %d bytes, error %w", h.Index, n, err)
	}
	return &raftpb.Entry{Index: &h.Index, Term: &h.Term, Type: &h.Type, Data: data}, nil
}

// A follower is a reader and the index of its next entry.
type follower struct {
	*wal.Reader
	next uint64
}

// A readerRig writes a log as a raft follower does, and reads it.
type readerRig struct {
	model
	disk            *vfs.Mem
	size            int64
	log             *wal.Log
	term, committed uint64
	// abandoned holds the entries that were overwritten last. A later leader may bring them back.
	abandoned []*raftpb.Entry
	followers [3]follower
}

func (r *readerRig) add(ents []*raftpb.Entry) error {
	hs := hardState(r.term, 0, r.committed)
	r.model = r.append(hs, ents)
	return r.log.Append(hs, ents)
}

// newEntries returns n entries from the index first on. About one in 32 is larger than a reader's
// buffer.
func (r *readerRig) newEntries(first uint64, n int, rng *rand.Rand) (ents []*raftpb.Entry) {
	for i := range uint64(n) {
		repeat := rng.IntN(20)
		if rng.IntN(32) == 0 {
			repeat = rng.IntN(wal.ReaderMemory / 2)
		}
		e := entry(first+i, r.term, strings.Repeat(fmt.Sprintf("%d.%d ", first+i, r.term), repeat))
		e.Type = raftpb.EntryType(rng.IntN(3)).Enum()
		ents = append(ents, e)
	}
	return ents
}

func (r *readerRig) config() wal.Config {
	cfg := config(r.disk, r.size)
	cfg.FlushAt = int(r.size / 2)
	return cfg
}

func (r *readerRig) reopen() error {
	log, rec, err := wal.Open(r.config())
	if err != nil {
		return err
	}
	// The committed entries must survive. The others are whatever the crash left.
	kept := r.ents[:r.committed-r.start.Index]
	for _, e := range rec.Entries {
		if e.GetIndex() > r.committed {
			kept = append(kept[:len(kept):len(kept)], e)
		}
	}
	r.log, r.ents, r.abandoned = log, kept, nil
	r.term++
	for i, f := range r.followers {
		r.followers[i].Reader = log.NewReader(f.next)
	}
	return nil
}

// read reads up to n entries with f and compares them with the model.
func (r *readerRig) read(f *follower, n int) error {
	for range n {
		got, err := readEntry(f.Reader, r.committed)
		switch {
		case f.next > r.committed && errors.Is(err, io.EOF):
			return nil
		case errors.Is(err, wal.ErrReleased) && (f.next <= r.start.Index || f.next < r.released):
			*f = follower{r.log.NewReader(f.next + 1), f.next + 1}
			continue
		case err != nil:
			return fmt.Errorf("entry %d: %w", f.next, err)
		case f.next > r.committed:
			return fmt.Errorf("read entry %d, but only %d is committed", got.GetIndex(), r.committed)
		case f.next > r.start.Index: // an earlier entry came from the buffer, and was committed too
			want := r.ents[f.next-r.start.Index-1]
			if got.GetIndex() != f.next || got.GetTerm() != want.GetTerm() || got.GetType() != want.GetType() || !bytes.Equal(got.Data, want.Data) {
				return fmt.Errorf("got %s, want %s", text(nil, wal.Position{}, []*raftpb.Entry{got}), text(nil, wal.Position{}, []*raftpb.Entry{want}))
			}
		}
		f.next++
	}
	return nil
}

func (r *readerRig) step(h *modeltest.History, s modeltest.Step) error {
	rng := rand.New(rand.NewPCG(uint64(s[1]), uint64(s[2])<<8|uint64(s[3])))
	last, f := r.last().Index, &r.followers[rng.IntN(len(r.followers))]
	between := func(low, high uint64) uint64 { return low + rng.Uint64N(high-low+1) }
	switch op := s[0] % 32; {
	case op < 9:
		h.Logf("append after %d", last)
		return r.add(r.newEntries(last+1, 1+rng.IntN(8), rng))
	case op < 12:
		first := between(r.committed, last) + 1
		h.Logf("overwrite from %d", first)
		r.term++
		r.abandoned = r.ents[first-r.start.Index-1:]
		return r.add(r.newEntries(first, 1+rng.IntN(3), rng))
	case op < 14:
		ents := r.abandoned
		r.abandoned = nil
		if len(ents) == 0 || ents[0].GetIndex() <= r.committed {
			return nil
		}
		h.Logf("bring back the entries from %d", ents[0].GetIndex())
		r.term++
		return r.add(ents)
	case op < 19:
		r.committed = between(r.committed, last)
		h.Logf("commit %d", r.committed)
		return r.log.Sync()
	case op < 25:
		h.Logf("read from %d", f.next)
		return r.read(f, 1+rng.IntN(30))
	case op < 26:
		f.Pause()
	case op < 28:
		f.next = between(r.start.Index, r.committed+1)
		h.Logf("seek to %d", f.next)
		f.Reader = r.log.NewReader(f.next)
		return r.read(f, 1)
	case op < 29:
		r.released = max(r.released, between(r.start.Index, r.committed)+1)
		h.Logf("release before %d", r.released)
		return r.log.ReleaseBefore(r.released)
	case op < 30:
		h.Logf("restart")
		return errors.Join(r.log.Close(), r.reopen())
	case op < 31:
		mode := []vfs.CrashMode{vfs.CrashDrop, vfs.CrashRandom, vfs.CrashTorn, vfs.CrashKeep}[rng.IntN(4)]
		h.Logf("crash: %v", mode)
		r.disk = r.disk.Crash(rng, mode)
		return r.reopen()
	case s[1] < 64:
		r.term++
		r.committed = between(r.committed+1, last+3)
		h.Logf("reset to %d", r.committed)
		r.start, r.ents, r.abandoned = wal.Position{Index: r.committed, Term: r.term}, nil, nil
		return r.log.Reset(r.start, nil)
	}
	return nil
}

func TestReaderFollowsTheModel(t *testing.T) {
	t.Parallel()
	modeltest.Check(t, modeltest.Size{Steps: 200, Runs: 60}, func(_ *testing.T, h *modeltest.History) (err error) {
		first, _ := h.Next()
		r := &readerRig{disk: vfs.NewMem(), size: 1 << (11 + first[0]%10), term: 1}
		if r.log, err = wal.Create(r.config(), md, wal.Position{}); err != nil {
			return err
		}
		for i := range r.followers {
			r.followers[i] = follower{r.log.NewReader(1), 1}
		}
		for s, ok := h.Next(); ok; s, ok = h.Next() {
			if err := r.step(h, s); err != nil {
				return err
			}
		}
		return r.read(&follower{r.log.NewReader(r.start.Index + 1), r.start.Index + 1}, len(r.ents)+1)
	})
}

// fill appends the entries from first to last, of 1 KiB each, and syncs after each.
func fill(t *testing.T, l *wal.Log, first, last uint64) {
	t.Helper()
	for i := first; i <= last; i++ {
		must.Do(t, l.Append(nil, []*raftpb.Entry{entry(i, 1, fmt.Sprintf("%1024d", i))}), l.Sync())
	}
}

func TestReaderReadsLittleMoreThanItReturns(t *testing.T) {
	t.Parallel()
	const entries = 8000
	var read, open int
	disk := vfs.NewFault(vfs.NewMem(), func(op vfs.Op) error {
		switch op.Kind {
		case vfs.OpRead:
			read += op.Len
		case vfs.OpOpen:
			open++
		case vfs.OpClose:
			open--
		}
		return nil
	})
	cfg := config(disk, 6<<20)
	cfg.NoSync = true
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	tail := l.NewReader(1)
	for i := uint64(1); i <= entries; i++ {
		fill(t, l, i, i)
		_, err := readEntry(tail, i)
		must.Do(t, err)
		tail.Pause()
	}
	if read > entries*1100 || open != 1 {
		t.Errorf("following %d KiB read %d KiB and left %d files open, want only the log's own", entries, read>>10, open)
	}
	seek := func(when string) {
		for _, i := range []uint64{1, entries / 2, entries - 1} {
			read = 0
			if _, err := readEntry(l.NewReader(i), entries); err != nil || read > 512<<10 {
				t.Errorf("%s: finding entry %d read %d KiB: %v", when, i, read>>10, err)
			}
		}
	}
	seek("while writing")
	must.Do(t, l.Close())
	l, _ = reopen(t, cfg)
	seek("after a restart")
}

func TestReaderRunsConcurrentlyWithTheWriter(t *testing.T) {
	t.Parallel()
	const entries = 2000
	cfg := config(vfs.OS(), 32<<10)
	cfg.Dir, cfg.NoSync = t.TempDir(), true
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	var released atomic.Uint64
	committed, done := make(chan uint64, entries), make(chan struct{})
	go func() {
		defer close(done)
		f := follower{l.NewReader(1), 1}
		for limit := range committed {
			for ; f.next <= limit; f.next++ {
				e, err := readEntry(f.Reader, limit)
				if errors.Is(err, wal.ErrReleased) && f.next < released.Load() {
					f.Reader = l.NewReader(f.next + 1)
				} else if err != nil || string(e.Data) != fmt.Sprintf("%1024d", f.next) {
					t.Errorf("entry %d: %v, %v", f.next, e, err)
					return
				}
			}
		}
	}()
	for i := uint64(1); i <= entries; i++ {
		fill(t, l, i, i)
		committed <- i
		released.Store(i)
		must.Do(t, l.ReleaseBefore(i))
	}
	close(committed)
	<-done
	must.Do(t, l.Close())
	if _, err := l.NewReader(entries).Next(entries); !errors.Is(err, wal.ErrClosed) {
		t.Errorf("reading a closed log: %v", err)
	}
}

func TestReaderReportsDamage(t *testing.T) {
	t.Parallel()
	for name, damage := range map[string]func(vfs.File) error{
		"batch header": func(f vfs.File) error { _, err := f.WriteAt([]byte{0xff}, 513); return err },
		"data":         func(f vfs.File) error { _, err := f.WriteAt([]byte{0xff}, 1000); return err },
		"truncation":   func(f vfs.File) error { return f.Truncate(1000) },
	} {
		cfg := config(vfs.NewMem(), 64<<10)
		l, err := wal.Create(cfg, md, wal.Position{})
		must.Do(t, err)
		fill(t, l, 1, 3)
		names, err := cfg.FS.ReadDir(cfg.Dir)
		must.Do(t, err)
		f, err := cfg.FS.OpenFile(filepath.Join(cfg.Dir, names[0]), os.O_RDWR, 0)
		must.Do(t, err)
		must.Do(t, damage(f), f.Close())
		if _, err := l.NewReader(1).Next(3); !errors.Is(err, wal.ErrCorrupt) || !strings.Contains(err.Error(), names[0]) {
			t.Errorf("%s: got %v, want ErrCorrupt with the file's name", name, err)
		}
	}
}

func TestRecentStartKeepsAQuarterOfASegment(t *testing.T) {
	t.Parallel()
	cfg := config(vfs.NewMem(), 64<<10)
	l, err := wal.Create(cfg, md, wal.Position{})
	must.Do(t, err)
	for i := uint64(1); i <= 200; i++ {
		fill(t, l, i, i)
		if i%37 == 0 {
			must.Do(t, l.Close())
			l, _ = reopen(t, cfg)
		}
		must.Do(t, l.ReleaseBefore(l.RecentStart()))
		if _, err := l.NewReader(i - min(i-1, 14)).Next(i); err != nil || l.Size() > 2*cfg.SegmentSize {
			t.Fatalf("after entry %d, the log has %d bytes: %v", i, l.Size(), err)
		}
	}
}
