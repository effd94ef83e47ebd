package budget

import (
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

func TestALoneAccountsClientsMayPause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		var clients sync.WaitGroup
		for i := range 3 * fewClients {
			pause := 2 * grace
			if i == 0 {
				pause = 2 * slowGrace // the other clients finish during this pause
			}
			clients.Go(func() {
				h := b.Open("a", func() { t.Errorf("client %d was aborted", i) })
				defer h.Close()
				if err := h.Acquire(t.Context(), 10); err != nil {
					t.Errorf("client %d: %v", i, err)
				}
				<-time.After(pause)
			})
			synctest.Wait()
		}
		clients.Wait()
		<-time.After(time.Second)
	})
}

func TestALoneAccountsStalledClientsStayWithinTheBudget(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		for range 1000 {
			var h *Hold
			h = b.Open("a", func() { h.Close() })
			// Most of these calls fail, because the budget is too small.
			go func() { _ = h.Acquire(t.Context(), 10) }()
		}
		for range time.Minute / time.Second {
			<-time.After(time.Second)
			if s := b.Stats(); s.Used > s.Limit {
				t.Fatalf("stats %+v", s)
			}
		}
		if s := b.Stats(); s.Waiting != 0 || s.Reclaimed == 0 || s.Used >= s.Limit {
			t.Errorf("stats %+v", s)
		}
	})
}

// queueCallers makes more than fewClients callers of an account wait for memory.
func queueCallers(t *testing.T, b *Budget, account string) {
	for range 2 * fewClients {
		go func() { _, _ = timeToAcquire(t, b, account) }()
	}
	synctest.Wait()
}

func TestAnAccountWithinItsShareMayPauseWhileALargerOneWaits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		fill(b, "heavy")
		queueCallers(t, b, "heavy")

		light := b.Open("light", func() { t.Error("the light account was aborted") })
		light.Charge(1)
		<-time.After(2 * grace)
		light.Close()
		<-time.After(time.Minute)
	})
}

func TestStalledAccountsWithinTheirSharesMakeRoomForANewOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(1500)
		// The server is still building these responses, so they cannot be aborted.
		building := fill(b, "heavy")
		for _, h := range building {
			h.Busy()
		}
		stallAccounts(b, 25)

		if waited, err := timeToAcquire(t, b, "new"); waited != grace || err != nil {
			t.Errorf("waited %v, want %v: %v", waited, grace, err)
		}
		for _, h := range building {
			h.Close()
		}
		<-time.After(time.Minute)
	})
}

func TestManySmallStalledAccountsMakeRoomForABusyOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(1500)
		first := b.Open("busy", nil)
		first.Charge(300)
		b.Open("busy", nil).Charge(300)
		stallAccounts(b, 40)

		if waited, err := timeToAcquire(t, b, "busy"); waited != grace || err != nil {
			t.Errorf("waited %v, want %v: %v", waited, grace, err)
		}
		first.Close()
		<-time.After(time.Minute)
	})
}

func TestAStalledOversizeResponseGivesUpItsSlotBesideAHeavyAccount(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(150)
		b.LimitOversize()
		aborted := make(chan struct{})
		stalled := b.Open("a", func() { close(aborted) })
		if err := stalled.Acquire(t.Context(), 60); err != nil {
			t.Fatal(err)
		}
		next := b.Open("a", nil)
		go func() { _ = next.Acquire(t.Context(), 60) }()
		b.Open("heavy", nil).Charge(40)
		b.Open("heavy", nil).Charge(40)
		queueCallers(t, b, "heavy")

		began := time.Now()
		<-aborted
		if waited := time.Since(began); waited != grace {
			t.Errorf("aborted after %v, want %v", waited, grace)
		}
		stalled.Close()
		next.Close()
		<-time.After(time.Minute)
	})
}

// stallAccounts opens a small Hold for each of n accounts. Each Hold closes itself when aborted.
func stallAccounts(b *Budget, n int) {
	for i := range n {
		var h *Hold
		h = b.Open(strconv.Itoa(i), func() { h.Close() })
		h.Charge(10)
	}
}
