package sdk

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

const (
	// fewSessions is the number of a client's sessions up to which each renewal has its own stream.
	fewSessions = 32
	// A batch gathers renewals for TTL/gatherDivisor, which is well before a session repeats one.
	gatherDivisor = 20
	// maxBatch keeps a batch's replies within a stream's flow control window.
	maxBatch = 256
)

// A renewer lets the renewals of a client's sessions share streams, because opening a stream costs
// much more than a renewal. The first session of a batch sends it, so a renewer has no goroutine.
type renewer struct {
	sessions atomic.Int64

	mu   sync.Mutex
	open map[time.Duration]*renewalBatch // by TTL
}

type renewalBatch struct {
	ids     []int64
	done    chan struct{} // closed when renewed is complete
	renewed map[int64]Lease
}

// renewInBatch renews a lease together with others of the same TTL. If it returns false, the caller
// must send its own renewal, which also finds the cause of a failure.
func (c *Client) renewInBatch(ctx context.Context, id int64, ttl time.Duration) (Lease, bool) {
	if c.renewer.sessions.Load() <= fewSessions || !clientinfo.Allowed(ctx, c.conn) {
		return Lease{}, false
	}
	b, first := c.renewer.join(id, ttl)
	if first {
		retry.Sleep(ctx, ttl/gatherDivisor)
		c.renewer.seal(b, ttl)
		b.renewed = c.keepAliveAll(ctx, b.ids)
		close(b.done)
	}
	select {
	case <-b.done:
		l, ok := b.renewed[id]
		return l, ok
	case <-ctx.Done():
		return Lease{}, false
	}
}

func (r *renewer) join(id int64, ttl time.Duration) (b *renewalBatch, first bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if b = r.open[ttl]; b == nil || len(b.ids) == maxBatch {
		b = &renewalBatch{done: make(chan struct{})}
		r.open[ttl] = b
	}
	b.ids = append(b.ids, id)
	return b, len(b.ids) == 1
}

func (r *renewer) seal(b *renewalBatch, ttl time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.open[ttl] == b {
		delete(r.open, ttl)
	}
}

// keepAliveAll renews leases on one stream, and returns those that were renewed before an error.
func (c *Client) keepAliveAll(ctx context.Context, ids []int64) map[int64]Lease {
	ctx, cancel := c.conn.withAttemptTimeout(ctx)
	defer cancel()
	stream, err := pb.NewLeaseClient(c.conn).LeaseKeepAlive(ctx)
	if err != nil {
		return nil
	}
	for _, id := range ids {
		_ = stream.Send(&pb.LeaseKeepAliveRequest{ID: id}) // Recv fails too
	}
	_ = stream.CloseSend()
	renewed := make(map[int64]Lease, len(ids))
	for range ids {
		resp, err := stream.Recv()
		if err != nil {
			break
		}
		if resp.GetTTL() > 0 {
			renewed[resp.GetID()] = Lease{ID: resp.GetID(), TTL: time.Duration(resp.GetTTL()) * time.Second}
		}
	}
	return renewed
}
