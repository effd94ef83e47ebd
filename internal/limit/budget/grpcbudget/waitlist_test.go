package grpcbudget

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/limit/budget"
)

func TestAFullWaitlistRefusesOnlyTheAccountThatFillsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const places = 10
		b, w := budget.New(3<<20), NewWaitlist(places)
		acquire := func(account string) error {
			h := b.Open(account, nil)
			defer h.Close()
			return w.Acquire(t.Context(), account, h, 1<<10)
		}
		var full []*budget.Hold
		for _, account := range []string{"heavy", "light"} {
			full = append(full, b.Open(account, nil))
			full[len(full)-1].Charge(1 << 20)
		}
		results := make(chan error)
		for range places {
			go func() { results <- acquire("heavy") }()
		}
		synctest.Wait()
		go func() { results <- acquire("light") }()
		began := time.Now()
		if err := acquire("heavy"); !errors.Is(err, budget.ErrExhausted) || time.Since(began) > time.Second {
			t.Errorf("without a place: %v after %v", err, time.Since(began))
		}
		for _, h := range full {
			h.Close()
		}
		for range places + 1 {
			if err := <-results; err != nil {
				t.Error(err)
			}
		}
	})
}
