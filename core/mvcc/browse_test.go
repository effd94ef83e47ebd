package mvcc

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/base/interval"
)

func TestMomentMatchesRangeAndEvents(t *testing.T) {
	for seed := range uint64(30) {
		rng, s := rand.New(rand.NewPCG(seed, 0)), New()
		s.SetChunkSize(512)
		key := func() []byte { return fmt.Appendf(nil, "%02d", rng.IntN(60)) }
		for range 400 {
			tx := s.Begin()
			for range 1 + rng.IntN(3) {
				if rng.IntN(3) == 0 {
					tx.DeleteRange(key(), nil, nil)
				} else {
					tx.Put(key(), key(), 0)
				}
			}
			tx.Commit()
			oldest := max(s.CompactRev(), 1)
			rev := oldest + rng.Int64N(s.Rev()-oldest+1)
			if rng.IntN(100) == 0 && rev > oldest {
				s.Compact(rev)
			}
			s.CompactStep(rng.IntN(5))
			if problem := checkMoment(s.Publish(), rev, key(), key()); problem != "" {
				t.Fatalf("seed %d, revision %d of %d: %s", seed, rev, s.Rev(), problem)
			}
		}
	}
}

func checkMoment(v *View, rev int64, key, end []byte) (problem string) {
	m, _ := v.At(rev)
	keys := interval.Span(key, end)
	want, _ := v.Range(RangeOptions{Key: key, End: end, Rev: rev})
	if got := slices.Collect(m.Live(keys)); !slices.EqualFunc(got, want.KVs, slices.Equal) || m.Count(keys) != want.Count {
		return fmt.Sprintf("%d live keys %q, want %q", m.Count(keys), got, want.KVs)
	}
	oldest := max(v.CompactRev(), 1)
	var versions []int64
	if survivor, _ := v.Range(RangeOptions{Key: key, Rev: oldest}); survivor.Count > 0 {
		versions = append(versions, survivor.KVs[0].ModRevision())
	}
	deleted := map[string]int64{}
	v.Events(oldest, rev, func(e Event) bool {
		delete(deleted, string(e.KV.Key()))
		if e.Delete && keys.Contains(e.KV.Key()) {
			deleted[string(e.KV.Key())] = e.Rev
		}
		if slices.Equal(e.KV.Key(), key) {
			versions = append(versions, e.Rev)
		}
		return true
	})
	gotVersions, gotDeleted := []int64{}, map[string]int64{}
	for r := range m.Versions(key) {
		gotVersions = slices.Insert(gotVersions, 0, r.ModRevision())
	}
	for r := range m.Deleted(keys) {
		gotDeleted[string(r.Key())] = r.ModRevision()
	}
	if got, want := fmt.Sprint(gotVersions, gotDeleted), fmt.Sprint(slices.Compact(versions), deleted); got != want {
		return "versions and deletions " + got + ", want " + want
	}
	return ""
}
