package v3rpc

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/tap"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
)

// admission limits the work that refused writes cause. The node decides which writes to refuse,
// by their user's share, and admission delays those refusals. When too many are being delayed, the
// tap refuses further writes of the same callers in the goroutine that reads the connection,
// without looking at the body. Otherwise a crowd that repeats refused writes would keep goroutines
// runnable ahead of those that keep leases and leadership alive. The tap refuses only puts, deletes
// and transactions.
//
// A call that was admitted and has not begun yet takes room, too; its client may
// have gone before it began, so the difference is settled when there is little to do.
type admission struct {
	room    func() (free, of int)
	bounded map[string]*method
	pacer   pacer

	admitted, begun atomic.Int64
	gone            atomic.Int64 // admitted, and never begun
}

func newAdmission(room func() (free, of int), methods map[string]*method) *admission {
	a := &admission{room: room, bounded: map[string]*method{}}
	for full, m := range methods {
		if m.Service == "etcdserverpb.KV" && (m.Name == "Put" || m.Name == "DeleteRange" || m.Name == "Txn") {
			a.bounded[full] = m
		}
	}
	return a
}

// tap is called for each call as soon as its header is there.
func (a *admission) tap(ctx context.Context, info *tap.Info) (context.Context, error) {
	if grpcbudget.Clogged(ctx) {
		noteRefusal(ctx)
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	ctx = withHeader(ctx, info.Header)
	m := a.bounded[info.FullMethodName]
	if m == nil {
		return ctx, nil
	}
	if a.refuses(ctx, info.FullMethodName) {
		err := rpctypes.ErrGRPCRequestTooManyRequests
		m.started.Inc()
		m.done(err, 0)
		noteRefusal(ctx)
		return nil, err
	}
	a.admitted.Add(1)
	return ctx, nil
}

// refuses reports whether the tap refuses a write.
func (a *admission) refuses(ctx context.Context, method string) bool {
	free, of := a.room()
	coming := a.coming()
	if common := int64(free - of/2); common+maxDelayed(of)-a.pacer.held.Load() > coming && int64(free) > coming {
		return false
	}
	p, ok := peer.FromContext(ctx)
	if !ok {
		return int64(free) <= coming
	}
	o, ok := p.Addr.(origin)
	if !ok {
		return false // in process: one connection carries the requests of all HTTP clients
	}
	return o.refusals.blocks(callOf(ctx, method), int64(free) <= coming, time.Now())
}

// maxDelayed returns how many refusals may be delayed at a time on a member with the given room.
func maxDelayed(room int) int64 { return int64(room / 4) }

// chargeAddress returns a context whose commands count against the share of the client's host.
func chargeAddress(ctx context.Context, address string) context.Context {
	if host, _, err := net.SplitHostPort(address); err == nil && host != (access.Part{}).Network() {
		address = host
	}
	return node.WithAddress(ctx, address)
}

// refuse records for the tap that the node refused a write of size bytes. It returns the error for
// the client when that is due.
func (a *admission) refuse(ctx context.Context, size int) error {
	if o, ok := originOf(ctx); ok {
		method, _ := grpc.Method(ctx)
		o.refusals.add(callOf(ctx, method), access.From(ctx).User, time.Now())
	}
	_, of := a.room()
	a.pacer.delay(ctx, size, maxDelayed(of))
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// noteRefusal makes the connection of a refused call wait for its turn, unless other users share it.
func noteRefusal(ctx context.Context) {
	if o, ok := originOf(ctx); ok && !o.refusals.shared(time.Now()) {
		o.Conn.Refused()
	}
}

// coming is how many calls were admitted and have not begun.
func (a *admission) coming() int64 { return a.admitted.Load() - a.begun.Load() - a.gone.Load() }

// begin notes that a call's handler runs.
func (a *admission) begin(full string) {
	if a.bounded[full] != nil {
		a.begun.Add(1)
	}
}

// settle is called now and then.
func (a *admission) settle() {
	if free, of := a.room(); free >= of-of/4 {
		a.gone.Add(a.coming())
	}
}
