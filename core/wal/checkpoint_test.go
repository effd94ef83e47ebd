package wal_test

import (
	"math/rand/v2"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"github.com/musterhq/muster/core/wal"
	"github.com/musterhq/muster/internal/files/vfs"
)

func TestOpenLoadsLittleOfWhatACheckpointCovers(t *testing.T) {
	const mib, last = 1 << 20, 24
	for seed := range uint64(6) {
		random := rand.New(rand.NewPCG(seed, 0))
		cfg := config(vfs.NewMem(), 4*mib)
		l, err := wal.Create(cfg, md, wal.Position{})
		must(t, err)

		// A second leader overwrites entries, including some that Open has forgotten by then.
		overwritten := 1 + seed*4
		terms := make([]uint64, last+1)
		for i, first := range []uint64{1, overwritten} {
			for index := first; index <= last; index++ {
				terms[index] = uint64(i + 1)
				e := entry(index, terms[index], strings.Repeat("x", mib))
				must(t, l.Append(nil, []*raftpb.Entry{e}), l.Sync())
			}
		}
		must(t, l.Close())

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
		must(t, l.Close())
	}
}
