package agent

import (
	"context"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/presence"
)

// A presenceKeeper holds a stream of package presence for the host's current lease. The zero value
// holds none.
type presenceKeeper struct {
	registrar bool // see presence.Hello

	lease   int64
	cancel  context.CancelFunc
	running sync.WaitGroup
}

// follow replaces the stream if the lease has changed. A lease of 0 ends the stream.
func (k *presenceKeeper) follow(ctx context.Context, conn grpc.ClientConnInterface, lease int64) {
	if lease == k.lease {
		return
	}
	if k.lease != 0 {
		k.cancel()
		k.running.Wait()
	}
	k.lease = lease
	if lease != 0 {
		ctx, k.cancel = context.WithCancel(ctx)
		k.running.Go(func() { presence.Keep(ctx, conn, presence.Hello{Lease: lease, Registrar: k.registrar}) })
	}
}

// presencePart holds the stream of `muster registrar`. In an agent, hostPart does that.
type presencePart struct {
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
		keeper := presenceKeeper{registrar: true}
		defer keeper.follow(ctx, nil, 0)
		for {
			select {
			case <-ctx.Done():
				return nil
			case <-p.changed:
				keeper.follow(ctx, a.client.Conn(), p.lease.Load())
			}
		}
	})
	return nil
}
