package counter_test

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/counter"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/sdk"
)

// distant returns a client whose requests and responses each take the given time.
func distant(t *testing.T, m *membertest.Member, latency time.Duration) (*sdk.Client, *recipetest.Wire) {
	c, wire := recipetest.Wired(t, m.Dial)
	wire.SetLatency(latency)
	return c, wire
}

func TestABurstOfAdditionsCostsFewTransactionsEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 100
		c, wire := distant(t, membertest.Open(t), time.Millisecond)
		var counters []*counter.Counter
		for range n {
			counters = append(counters, counter.New(recipetest.Session(t, c), "n"))
		}
		var wg sync.WaitGroup
		for _, one := range counters {
			wg.Go(func() {
				if _, err := one.Add(t.Context(), 1); err != nil {
					t.Error(err)
				}
			})
		}
		wg.Wait()
		each := wire.Count("^Txn|^Range") / n
		t.Log(each, "requests for each addition")
		if each > 12 {
			t.Errorf("%d requests for each addition; want at most 12", each)
		}
		if sum, err := counters[0].Get(t.Context()); sum != n || err != nil {
			t.Errorf("the sum is %d, %v; want %d", sum, err, n)
		}
	})
}

func TestAdditionsThatDoNotOverlapNeverPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, wire := distant(t, membertest.Open(t), time.Millisecond)
		a, b := counter.New(recipetest.Session(t, c), "n"), counter.New(recipetest.Session(t, c), "n")
		for i, step := range []struct {
			counter *counter.Counter
			delta   int64
			txns    int
		}{{a, 0, 1}, {b, 1, 2}, {b, -1, 1}, {a, -1, 2}, {b, 0, 2}, {a, 1, 2}, {a, 1, 1}} {
			began := time.Now()
			_, err := step.counter.Add(t.Context(), step.delta)
			txns, took := wire.Count("^Txn|^Range"), time.Since(began)
			if err != nil || txns != step.txns || took > time.Duration(txns)*2*time.Millisecond {
				t.Errorf("step %d: %d requests in %v, %v; want %d and no pause", i, txns, took, err, step.txns)
			}
		}
	})
}

func TestClientsThatAddInALoopTakeTurnsCheaply(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 50
		c, wire := distant(t, membertest.Open(t), time.Millisecond)
		var counters []*counter.Counter
		for range n {
			counters = append(counters, counter.New(recipetest.Session(t, c), "n"))
		}
		running, stop := context.WithTimeout(t.Context(), 2*time.Second)
		defer stop()
		var wg sync.WaitGroup
		wg.Go(func() { // without jitter, the same request would win every race
			for retry.Sleep(running, 500*time.Microsecond) {
				wire.SetLatency(rand.N(2 * time.Millisecond))
			}
		})
		added := make([]int64, n)
		for i, one := range counters {
			wg.Go(func() {
				for ; running.Err() == nil; added[i]++ {
					if _, err := one.Add(t.Context(), 1); err != nil {
						t.Error(err)
						return
					}
				}
			})
		}
		wg.Wait()
		var sum int64
		for _, each := range added {
			sum += each
		}
		slices.Sort(added)
		txns, median := int64(wire.Count("^Txn|^Range")), added[n/2]
		t.Logf("%d requests for %d additions; the median client made %d", txns, sum, median)
		if txns > 5*sum || median < 2 {
			t.Error("want at most 5 requests for each addition, and several additions by most clients")
		}
		kv := must.Have(c.Get(t.Context(), "n"))(t).KVs[0]
		if string(kv.Value) != strconv.FormatInt(sum, 10) || kv.Version != sum {
			t.Errorf("the sum is %s after %d writes; want %d of each", kv.Value, kv.Version, sum)
		}
	})
}

func TestAFewClientsThatAddInALoopDoNotPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, each = 4, 20
		c, wire := distant(t, membertest.Open(t), time.Millisecond)
		var wg sync.WaitGroup
		began := time.Now()
		for range n {
			wg.Go(func() {
				one := counter.New(recipetest.Session(t, c), "n")
				for range each {
					if _, err := one.Add(t.Context(), 1); err != nil {
						t.Error(err)
					}
				}
			})
		}
		wg.Wait()

		// One addition succeeds in each round trip. When a client finishes, the others may be in a
		// random pause of up to 8 round trips, after which the first attempt only reads the value.
		if took, want := time.Since(began), (n*each+n*10)*2*time.Millisecond; took > want {
			t.Errorf("%d additions took %v and %d requests; want at most %v", n*each, took, wire.Count("^Txn"), want)
		}
	})
}
