package machine_test

import (
	"errors"
	"math"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// day returns the start of the nth day after 2026-01-01, in Unix nanoseconds. Each day is allotted
// perDay revisions.
func day(n int) int64 { return time.Date(2026, 1, 1+n, 0, 0, 0, 0, time.UTC).UnixNano() }

const perDay = 86_400 * 100_000

func (r *rig) beginHistory(id historyid.ID, now int64) *machine.View {
	r.t.Helper()
	c := machine.Command{Kind: machine.BeginHistory, Time: now, Body: machine.EncodeBeginHistory(id)}
	r.index++
	if res := r.m.Apply(r.index, r.term, c.AppendTo(nil), false); res.Err != nil {
		r.t.Fatal(res.Err)
	}
	r.m.EndEntry(r.index, r.term)
	for r.m.Background(10) {
	}
	return r.m.Publish()
}

// restored creates a new cluster from v and writes a checkpoint of that cluster. It returns a
// machine loaded from the checkpoint, like that of a starting member.
func restored(t *testing.T, v *machine.View, bump int64, advance bool) *rig {
	t.Helper()
	m, err := machine.RestoreAsNewCluster(machine.Config{}, dump(t, v), bump, bump > 0, initialMembers()...)
	if err != nil {
		t.Fatal(err)
	}
	if advance {
		m.AdvanceAtBegin()
	}
	if m, err = machine.Restore(machine.Config{}, dump(t, m.Publish())); err != nil {
		t.Fatal(err)
	}
	return &rig{t: t, m: m, term: 1}
}

func rigWithKey(t *testing.T) *rig {
	t.Helper()
	r := newRig(t, machine.Config{})
	if err := r.do(machine.Put, &pb.PutRequest{Key: []byte("k")}, new(pb.PutResponse)); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestTheFirstHistoryIDStaysUntilARestore(t *testing.T) {
	first, second := historyid.ID{Lineage: 1, History: math.MaxUint64}, historyid.ID{Lineage: 3, History: 4}
	r := rigWithKey(t)
	if res := r.apply(machine.BeginHistory, nil); !errors.Is(res.Err, machine.ErrMalformed) {
		t.Errorf("an empty ID: %v", res.Err)
	}
	r.beginHistory(first, day(1))
	v := r.beginHistory(second, day(1))
	if v.History != first || v.KV.Rev() != 2 || v.KV.CompactRev() != -1 {
		t.Errorf("history %v at revision %d, compacted at %d", v.History, v.KV.Rev(), v.KV.CompactRev())
	}
	if rigWithKey(t).beginHistory(first, 0).Hash == rigWithKey(t).beginHistory(second, 0).Hash {
		t.Error("different IDs give the same hash")
	}
	if m, err := machine.Restore(machine.Config{}, dump(t, v)); err != nil || m.Publish().History != first {
		t.Errorf("the ID is lost in a checkpoint: %v", err)
	}
	v = restored(t, v, 10, false).beginHistory(second, day(2))
	if want := (historyid.ID{Lineage: 1, History: 4}); v.History != want || v.KV.Rev() != 12 {
		t.Errorf("after an exact restore: history %v at revision %d, want %v at 12", v.History, v.KV.Rev(), want)
	}
}

func TestADefaultRestoreTakesItsRevisionFromTheClock(t *testing.T) {
	id := historyid.ID{Lineage: 1, History: 2}
	const fallback = machine.FallbackBump + 1
	for name, c := range map[string]struct{ rev, backupTime, now, want int64 }{
		"ordinary":                            {2, day(1), day(3), 3 * perDay},
		"backup without a time":               {2, 0, day(3), 3 * perDay},
		"backup with an absurd time":          {2, math.MaxInt64, day(3), 3 * perDay},
		"backup of a restored store":          {2*perDay - 5, day(2), day(2) + int64(time.Second), 2*perDay + 100_000},
		"revision ahead of the clock":         {10 * perDay, day(1), day(3), 12*perDay + 1},
		"revision too far ahead of the clock": {9e13 - 5, day(1), day(3), 9e13},
		"clock behind the backup":             {2 * perDay, day(2), day(1), 2*perDay + fallback},
		"clock in 1970":                       {2, day(1), 0, 2 + fallback},
		"clock at its minimum":                {2, day(1), math.MinInt64, 2 + fallback},
		"clock in 2060":                       {2, day(1), day(34 * 365), 2 + fallback},
		"clock at its maximum":                {2, day(1), math.MaxInt64, 2 + fallback},
	} {
		backup := restored(t, rigWithKey(t).m.Publish(), c.rev-2, false).beginHistory(id, c.backupTime)
		r := restored(t, backup, 1, true)
		r.beginHistory(id, c.now)
		v := r.beginHistory(id, day(100)) // a late duplicate changes nothing
		if _, ok := v.KV.Get([]byte("k")); !ok || v.KV.Rev() != c.want || v.KV.CompactRev() != c.want {
			t.Errorf("%s: revision %d, compacted at %d, key kept: %t; want %d", name, v.KV.Rev(), v.KV.CompactRev(), ok, c.want)
		}
	}
}

func TestEarlierReleasesRejectPendingAdvance(t *testing.T) {
	v := restored(t, rigWithKey(t).m.Publish(), 1, true).m.Publish()
	if _, err := machine.Restore(machine.Config{Speaks: machine.HistorySince - 1}, dump(t, v)); !errors.Is(err, machine.ErrNewerCheckpoint) {
		t.Errorf("got %v, want ErrNewerCheckpoint", err)
	}
}
