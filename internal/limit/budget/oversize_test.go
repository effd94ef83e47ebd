package budget

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestAnAccountAcquiresOneOversizeAnswerAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(3 << 20)
		b.LimitOversize()
		acquire := func(account string, n int, want time.Duration) *Hold {
			t.Helper()
			var h *Hold
			h = b.Open(account, func() { h.Close() })
			began := time.Now()
			if err := h.Acquire(t.Context(), n); err != nil || time.Since(began).Truncate(time.Second) != want {
				t.Fatalf("%d bytes for %s: %v after %v, want a wait of %v", n, account, err, time.Since(began), want)
			}
			return h
		}
		acquire("a", 100<<20, 0) // this client stalls
		acquire("a", 100<<10, 0).Close()
		acquire("b", 100<<20, 0).Close()
		acquire("a", 100<<20, slowGrace).Close()
		if s := b.Stats(); s.Used != 0 || s.Reclaimed != 1 || len(b.accounts) != 0 || b.oversize.running != 0 {
			t.Errorf("%+v, %d accounts, %d slots", s, len(b.accounts), b.oversize.running)
		}
	})
}
