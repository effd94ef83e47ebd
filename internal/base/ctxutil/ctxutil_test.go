package ctxutil

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"
)

func TestContextOutlivesParentByMinimumDuration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for after, want := range map[time.Duration]time.Duration{0: time.Second, 300 * time.Millisecond: time.Second, 3 * time.Second: 3 * time.Second} {
			caller, end := context.WithTimeout(t.Context(), after)
			begun := time.Now()
			ctx, cancel := Context(caller, time.Second)
			<-ctx.Done()
			if took := time.Since(begun); took != want || !errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
				t.Errorf("parent timeout %v: cancelled after %v, %v; want %v", after, took, context.Cause(ctx), want)
			}
			cancel()
			end()
		}
	})
}
