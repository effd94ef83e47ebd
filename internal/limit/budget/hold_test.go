package budget

import (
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
