package fleet

import (
	"context"
	"errors"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/pulse"
)

// The SDK's times for a health check: at first, once a second member was silent, and between rounds.
const healthTimeout, slowHealthTimeout, healthPause = 1250 * time.Millisecond, 10 * time.Second, 2 * time.Second

// monitor leaves the member at a place in the ring if its connection c is silent while another member
// answers. It works in the background until done is closed.
func (r *wireRing) monitor(ctx context.Context, c *wireConn, place int, done chan struct{}) {
	time.AfterFunc(pulse.Overdue-c.silence(), func() {
		if chanutil.IsClosed(done) || ctx.Err() != nil || !c.isOpen() {
			return
		}
		if c.silence() >= pulse.Overdue {
			r.replace(ctx, c, place)
		}
		r.monitor(ctx, c, place, done)
	})
}

// replace asks one other member at a time, until one of them or the member of c answers.
func (r *wireRing) replace(ctx context.Context, c *wireConn, place int) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		defer cancel()
		_ = c.checkHealth(ctx) // any answer will do
	}()

	patience := healthTimeout
	for pause := healthTimeout; retry.Sleep(ctx, pause); pause = healthPause {
		for step := 1; step < len(r.conns) && c.silence() >= pulse.Overdue; step++ {
			other := r.ask(ctx, (place+step)%len(r.conns), patience)
			if other.err == nil && c.silence() >= pulse.Overdue {
				r.replacement.Store(&other)
				c.close()
				return
			}
			other.conn.close()
			if errors.Is(other.err, context.DeadlineExceeded) {
				patience = slowHealthTimeout
			}
		}
	}
}

// ask connects to the member at a place, and sends it a health check.
func (r *wireRing) ask(ctx context.Context, place int, timeout time.Duration) dialResult {
	awaitDialTurn()
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c, err := r.dial(ctx, r.address(place))
	if err == nil {
		err = c.checkHealth(ctx)
	}
	return dialResult{place, c, err}
}

func (c *wireConn) checkHealth(ctx context.Context) error {
	request, response := new(healthpb.HealthCheckRequest), new(healthpb.HealthCheckResponse)
	return c.call(ctx, healthpb.Health_Check_FullMethodName, nil, request, response)
}
