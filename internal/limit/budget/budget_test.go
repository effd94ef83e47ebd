package budget

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// fill opens Holds for an account until the budget is full. Each Hold closes itself when aborted.
func fill(b *Budget, account string) (holds []*Hold) {
	for b.Stats().Used < b.limit {
		var h *Hold
		h = b.Open(account, func() { h.Close() })
		h.Charge(10)
		holds = append(holds, h)
	}
	return holds
}

func timeToAcquire(t *testing.T, b *Budget, account string) (time.Duration, error) {
	began := time.Now()
	h := b.Open(account, nil)
	defer h.Close()
	err := h.Acquire(t.Context(), 10)
	return time.Since(began), err
}

func TestAFullBudgetRefusesItsLargestAccountAndServesOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		holds := fill(b, "heavy")
		holds[0].Charge(40) // the last response turned out to be large
		for _, h := range holds {
			h.Busy()
		}
		if waited, err := timeToAcquire(t, b, "light"); waited != 0 || err != nil {
			t.Errorf("light: waited %v: %v", waited, err)
		}
		if waited, err := timeToAcquire(t, b, "heavy"); waited != MaxWait || !errors.Is(err, ErrExhausted) {
			t.Errorf("heavy: waited %v: %v", waited, err)
		}
		for _, h := range holds {
			h.Close()
		}
		if s := b.Stats(); s != (Stats{Limit: 100, Refused: 1}) || len(b.accounts) != 0 {
			t.Errorf("stats %+v, %d accounts", s, len(b.accounts))
		}
	})
}

func TestOnlyAsManyStalledHoldersAsNeededAreReclaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		fill(b, "heavy")
		if waited, err := timeToAcquire(t, b, "heavy"); waited < grace || err != nil {
			t.Errorf("waited %v: %v", waited, err)
		}
		<-time.After(time.Hour)
		if s := b.Stats(); s.Reclaimed != 1 || s.Used != 90 {
			t.Errorf("stats %+v", s)
		}
	})
}

func TestSlowReadersAreReclaimedOnlyForAStarvedAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		holds := fill(b, "heavy")
		// Use up the extra room that the budget allows beyond its limit.
		b.Open("other", nil).Charge(30)
		ctx, stop := context.WithCancel(t.Context())
		go func() {
			for ; ctx.Err() == nil; <-time.After(100 * time.Millisecond) {
				for _, h := range holds {
					h.Progress()
				}
			}
		}()
		<-time.After(time.Minute)
		if n := b.Stats().Reclaimed; n != 0 {
			t.Errorf("%d were reclaimed without need", n)
		}
		if waited, err := timeToAcquire(t, b, "light"); waited > time.Second || err != nil {
			t.Errorf("waited %v: %v", waited, err)
		}
		stop()
		<-time.After(time.Minute)
	})
}

func TestResponseLargerThanBudgetDoesNotBlockOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		b.Open("a", func() { t.Error("aborted") }).Charge(1000)
		if waited, err := timeToAcquire(t, b, "a"); waited != 0 || err != nil {
			t.Errorf("waited %v: %v", waited, err)
		}
		<-time.After(time.Minute)
	})
}

func TestGateIsFairRegardlessOfCallersPerAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := New(150).NewGate()
		g.slots = 4
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		turns := make(chan string, 10_000)
		for account, callers := range map[string]int{"heavy": 50, "light": 4} {
			for range callers {
				go func() {
					for {
						leave, err := g.Enter(ctx, account)
						if err != nil {
							return
						}
						turns <- account
						<-time.After(10 * time.Millisecond)
						leave()
					}
				}()
			}
		}
		<-time.After(6 * time.Second)
		synctest.Wait()
		count := map[string]int{}
		for len(turns) > 0 {
			count[<-turns]++
		}
		if all := count["heavy"] + count["light"]; all > 2100 || count["light"] < 950 || count["heavy"] < 950 {
			t.Errorf("slots granted: %v, want about 1000 each", count)
		}
		if g.running != 0 || len(g.budget.accounts) != 0 {
			t.Errorf("%d slots and %d accounts are left", g.running, len(g.budget.accounts))
		}
	})
}

func TestAHerdOfSlowAccountsIsServedWithoutAborts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		var herd sync.WaitGroup
		for i := range 100 {
			herd.Go(func() {
				h := b.Open(strconv.Itoa(i), func() { t.Errorf("account %d was aborted", i) })
				defer h.Close()
				if err := h.Acquire(t.Context(), 40); err != nil {
					t.Errorf("account %d: %v", i, err)
				}
				for range 5 {
					<-time.After(time.Second)
					h.Progress()
				}
			})
		}
		herd.Wait()
		<-time.After(time.Second)
	})
}
