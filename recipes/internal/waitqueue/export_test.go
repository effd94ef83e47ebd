package waitqueue

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/sdk"
)

// DelayCreation simulates a delay of the request that creates the waiter's key. Calling the
// returned function delivers the delayed request and reports whether the key was created.
func (p *Waiter) DelayCreation() func(context.Context) (bool, error) {
	p.doubts++
	late := newWaiter(p.cfg)
	late.Key, late.fence = p.Key, p.fence
	return func(ctx context.Context) (bool, error) {
		late.Rev = 0
		err := late.create(ctx, sdk.CmpCreate(p.Key, "=", 0))
		return late.Rev != 0, err
	}
}

func TestStallDetectorRemembersSuspension(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := startStallDetector()
		defer p.stop()
		<-time.After(time.Minute + pulseInterval/2)
		if p.stalled() {
			t.Error("stalled while running")
		}
		p.last.Add(-int64(2 * time.Second))
		for range 2 { // Check twice: once before the detector's timer fires again, and once after.
			if !p.stalled() {
				t.Error("the suspension was not noticed")
			}
			<-time.After(time.Second)
		}
		<-time.After(cleanupTime)
		if p.stalled() {
			t.Error("still stalled")
		}
	})
}

// Sweep is [SweepFor] with the server's own permissions.
func Sweep(ctx context.Context, c *sdk.Client) { SweepFor(ctx, c, Users{}) }
