package chanutil

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSignalsCoalesce(t *testing.T) {
	c := make(chan struct{}, 1)
	Signal(c)
	Signal(c)
	if len(c) != 1 {
		t.Errorf("%d signals are pending, want 1", len(c))
	}
}

func TestAcquireWaitsForASlotOrTheContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := make(chan struct{}, 1)
		if !TryAcquire(slots) || TryAcquire(slots) {
			t.Fatal("TryAcquire did not take exactly one slot")
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		time.AfterFunc(time.Second, func() { <-slots })
		if !Acquire(ctx, slots) {
			t.Error("Acquire did not take the released slot")
		}
		if Acquire(ctx, slots) || ctx.Err() == nil {
			t.Error("Acquire did not wait for the end of the context")
		}
	})
}

func TestIsClosed(t *testing.T) {
	c := make(chan struct{})
	if IsClosed(c) || IsClosed(nil) {
		t.Error("an open or nil channel counts as closed")
	}
	close(c)
	if !IsClosed(c) {
		t.Error("a closed channel counts as open")
	}
}

func TestWaitAtMostReturnsAtTheEarlierEvent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		WaitAtMost(time.Minute, func() {})
		WaitAtMost(time.Second, func() { <-t.Context().Done() })
		if got := time.Since(began); got != time.Second {
			t.Errorf("the calls took %v, want 1s", got)
		}
	})
}
