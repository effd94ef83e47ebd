package retry

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestTicksKeepTheirPeriodUntilTheContextEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3500*time.Millisecond)
		defer cancel()
		began, n := time.Now(), 0
		for now := range Ticks(ctx, time.Second) {
			if n++; now.Sub(began) != time.Duration(n)*time.Second {
				t.Errorf("tick %d came after %v", n, now.Sub(began))
			}
			Sleep(ctx, 300*time.Millisecond)
		}
		if n != 3 {
			t.Errorf("got %d ticks, want 3", n)
		}
		for range Ticks(t.Context(), time.Second) {
			break
		}
	})
}
