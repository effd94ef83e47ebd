package lease

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestSweepBoundsHeapsAndPreservesOrder(t *testing.T) {
	rng, l := rand.New(rand.NewPCG(1, 1)), NewLessor(Config{CheckpointInterval: time.Second})
	l.Promote(0, 1, NewTable().Publish, 0)
	for step := range 3000 {
		id := 1 + rng.Int64N(30)
		l.Revoked(id)
		for _, h := range []dueHeap{l.due, l.checks} {
			if len(h) > 2*l.Len()+64 {
				t.Fatalf("step %d: %d heap items for %d leases", step, len(h), l.Len())
			}
			for i := range h {
				if h.Less(i, (i-1)/2) {
					t.Fatalf("step %d: heap item %d is due before its parent", step, i)
				}
			}
		}
		inTime := map[int64]bool{}
		for _, d := range l.due {
			if c, ok := l.leases[d.id]; ok && d.at <= c.deadline {
				inTime[d.id] = true
			}
		}
		if len(inTime) != l.Len() {
			t.Fatalf("step %d: %d of %d leases are scheduled in time", step, len(inTime), l.Len())
		}
		l.Granted(id, 2+rng.Int64N(1000), time.Duration(rng.Int64N(int64(time.Minute))))
	}
}
