package agent

import (
	"context"
	"sync/atomic"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/presence"
)

// presencePart holds the stream of `muster registrar`. In an agent, hostPart does that.
type presencePart struct {
	runsCommand bool

	lease   atomic.Int64
	changed chan struct{}
}

func (*presencePart) declare(*schema) {}

func (p *presencePart) prepare(_ context.Context, a *agent) error {
	p.changed = make(chan struct{}, 1)
	a.registrarOptions.OnHeld = func(id int64) {
		if p.lease.Swap(id) != id {
			chanutil.Signal(p.changed)
		}
	}
	return nil
}

func (p *presencePart) start(ctx context.Context, a *agent) error {
	if !a.cfg.EarlyDetection {
		return nil
	}

	a.spawn(ctx, func(ctx context.Context) error {
		var keeper presence.Keeper
		defer keeper.Stop()
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-p.changed:
				hello := presence.Hello{Lease: p.lease.Load(), Registrar: true, Program: p.runsCommand}
				keeper.Follow(ctx, a.client.Conn(), hello)
			}
		}
	})
	return nil
}
