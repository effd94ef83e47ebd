package counter_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/testutil/membertest"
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
		if each := wire.Count("^Txn|^Range") / n; each > 12 {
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
		}{{a, 1, 1}, {a, 1, 1}, {b, 1, 2}, {b, -1, 1}, {a, -1, 2}, {b, 1, 2}} {
			began := time.Now()
			_, err := step.counter.Add(t.Context(), step.delta)
			txns, took := wire.Count("^Txn|^Range"), time.Since(began)
			if err != nil || txns != step.txns || took > time.Duration(txns)*2*time.Millisecond {
				t.Errorf("step %d: %d requests in %v, %v; want %d and no pause", i, txns, took, err, step.txns)
			}
		}
	})
}

func TestAClientThatAddsInALoopDoesNotStarveADistantOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := membertest.Open(t)
		near, _ := distant(t, m, 5*time.Millisecond)
		far, _ := distant(t, m, 40*time.Millisecond)
		looping, other := counter.New(recipetest.Session(t, near), "n"), counter.New(recipetest.Session(t, far), "n")
		running, stop := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		var added int64
		wg.Go(func() {
			for ; running.Err() == nil; added++ {
				if _, err := looping.Add(t.Context(), 1); err != nil {
					t.Error(err)
					return
				}
			}
		})
		short, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := other.Add(short, 1)
		stop()
		wg.Wait()
		if sum, getErr := other.Get(t.Context()); errors.Join(err, getErr) != nil || sum != added+1 {
			t.Errorf("the sum is %d, %v; want %d", sum, errors.Join(err, getErr), added+1)
		}
	})
}
