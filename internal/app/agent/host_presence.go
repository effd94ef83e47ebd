package agent

import (
	"context"
	"sync"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/protocol/presence"
)

// A presenceKeeper holds a stream of package presence for the host's current lease. The zero value
// holds none.
type presenceKeeper struct {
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
		k.running.Go(func() { presence.Keep(ctx, conn, lease) })
	}
}
