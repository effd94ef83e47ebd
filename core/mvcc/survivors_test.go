package mvcc

import (
	"maps"
	"math/rand/v2"
	"testing"
)

func TestSurvivorsAreTheCurrentVersions(t *testing.T) {
	rng, s := rand.New(rand.NewPCG(1, 1)), New()
	s.SetChunkSize(512)
	for step := range 1000 {
		tx := s.Begin()
		for range 1 + rng.IntN(3) {
			switch key := []byte{byte('a' + rng.IntN(40))}; rng.IntN(5) {
			case 0:
				tx.DeleteRange(key, nil, nil)
			case 1:
				tx.Renew(key, nil, 0)
			default:
				tx.Put(key, nil, 0)
			}
		}
		tx.Commit()
		if step%70 == 69 {
			_ = s.Compact(s.Rev() - rng.Int64N(20))
		}
		s.CompactStep(rng.IntN(8))

		v, first := s.Publish(), rng.Int64N(s.Rev())
		got, want, found := map[byte]int64{}, map[byte]int64{}, 0
		for rev, r := range v.Survivors(v.Rev()+1-rng.Int64N(100)).Between(first, v.Rev()-1) {
			got[r.Key()[0]], found = rev, found+1
		}
		for key := range byte(255) {
			if r, ok := v.Get([]byte{key}); ok && r.ModRevision() >= first && r.ModRevision() < v.Rev() {
				want[key] = r.ModRevision()
			}
		}
		if !maps.Equal(got, want) || found != len(want) {
			t.Fatalf("step %d: got %d versions %v, want %v", step, found, got, want)
		}
	}
}
