package wal_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/testutil/must"
)

func TestOpenLoadsLittleOfWhatACheckpointCovers(t *testing.T) {
	const mib, last = 1 << 20, 24
	for seed := range uint64(6) {
		random := rand.New(rand.NewPCG(seed, 0))
		cfg := config(vfs.NewMem(), 4*mib)
		l, err := wal.Create(cfg, md, wal.Position{})
		must.Do(t, err)

		// A second leader overwrites entries, including some that Open has forgotten by then.
		overwritten := 1 + seed*4
		terms := make([]uint64, last+1)
		for i, first := range []uint64{1, overwritten} {
			for index := first; index <= last; index++ {
				terms[index] = uint64(i + 1)
				e := entry(index, terms[index], strings.Repeat("x", mib))
				must.Do(t, l.Append(nil, []*raftpb.Entry{e}), l.Sync())
			}
		}
		must.Do(t, l.Close())

		var peak int64
		cfg.Checkpoint = last - random.Uint64N(6)
		cfg.OnLoad = func(bytes int64) { peak = max(peak, bytes) }
		l, rec := reopen(t, cfg)

		start := rec.Start.Index
		if start > cfg.Checkpoint || rec.Start.Term != terms[start] || len(rec.Entries) != int(last-start) {
			t.Fatalf("seed %d: %d entries after %+v", seed, len(rec.Entries), rec.Start)
		}
		if want := int64(8+last-cfg.Checkpoint) * mib; peak != want {
			t.Errorf("seed %d: loaded %d bytes, want %d", seed, peak, want)
		}
		for i, e := range rec.Entries {
			index := start + uint64(i) + 1
			if e.GetIndex() != index || e.GetTerm() != terms[index] || len(e.Data) != mib {
				t.Errorf("seed %d: entry %d is wrong", seed, index)
			}
		}

		// A backup can still read the whole log.
		reader := l.NewReader(1)
		for index := 1; index <= last; index++ {
			if h, err := reader.Next(last); err != nil || h.Term != terms[index] {
				t.Fatalf("seed %d: entry %d is %+v, %v", seed, index, h, err)
			}
		}
		must.Do(t, l.Close())
	}
}

func TestOpenSkipsOnlyCommittedEntriesThatContinueACheckpoint(t *testing.T) {
	const first, commit, last, size = 5, 20, 24, 10_000
	cfg := config(vfs.NewMem(), 64<<10)
	l, err := wal.Create(cfg, md, wal.Position{Index: first, Term: 1})
	must.Do(t, err)
	for index := uint64(first + 1); index <= last; index++ {
		hard := &raftpb.HardState{Term: new(uint64(1)), Commit: new(min(index-1, commit))}
		must.Do(t, l.Append(hard, []*raftpb.Entry{entry(index, 1, strings.Repeat("x", size))}), l.Sync())
	}
	must.Do(t, l.Close())

	for name, c := range map[string]struct {
		checkpoint uint64
		maxLoad    int64
		start      uint64
		skipped    int64 // entries
	}{
		"no limit":         {8, 0, first, 0},
		"enough memory":    {8, 30 * size, first, 0},
		"little memory":    {8, 7 * size, 18, 10},
		"uncommitted tail": {8, size, commit, 12},
		"later checkpoint": {22, size, commit, 0},
		"gap":              {first - 1, size, first, 0},
		"no checkpoint":    {0, size, first, 0},
	} {
		cfg.Checkpoint, cfg.MaxLoad = c.checkpoint, c.maxLoad
		l, rec := reopen(t, cfg)
		if rec.Start.Index != c.start || len(rec.Entries) != int(last-c.start) || rec.Skipped/size != c.skipped {
			t.Errorf("%s: %d entries after %+v, and %d bytes skipped", name, len(rec.Entries), rec.Start, rec.Skipped)
		}
		must.Do(t, l.Close())
	}
}
