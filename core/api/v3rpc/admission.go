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
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// admission limits the work that rejected writes cause. Without it, clients that retry rejected
// writes would starve the goroutines that renew leases and maintain leadership.
//
// The node decides which writes to reject, based on each user's share of the write capacity.
// admission delays those rejections to slow the clients down. When too many rejections are being
// delayed, the tap method rejects further puts, deletes and transactions from the same callers.
// That is cheap, because tap runs in the connection's reader goroutine before the body is read.
//
// An admitted call counts against the capacity until its handler starts. If the client disconnects
// first, the handler never starts and the call remains counted. The reconcile method removes such
// calls from the count when the member is lightly loaded.
type admission struct {
	room    func() (free, of int)
	bounded map[string]*method
	pacer   pacer

	admitted, begun atomic.Int64
	abandoned       atomic.Int64 // admitted but never started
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

// tap is the server's grpc tap handler. It is called for each RPC as soon as the header has
// arrived.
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

// refuses reports whether a write should be rejected before its body is read.
func (a *admission) refuses(ctx context.Context, method string) bool {
	free, capacity := a.room()
	pending := a.pending()
	if common := int64(free - capacity/2); common+maxDelayed(capacity)-a.pacer.held.Load() > pending && int64(free) > pending {
		return false
	}
	p, ok := peer.FromContext(ctx)
	if !ok {
		return int64(free) <= pending
	}
	o, ok := p.Addr.(origin)
	if !ok {
		// Never refuse an in-process call, because all HTTP clients share that one connection.
		return false
	}
	return o.refusals.blocks(callOf(ctx, method), int64(free) <= pending, time.Now())
}

// maxDelayed returns how many rejections a member with the given capacity may delay at a time.
func maxDelayed(room int) int64 { return int64(room / 4) }

// chargeAddress returns a context whose writes are attributed to the host in address. They count
// against that host's share of the write capacity.
func chargeAddress(ctx context.Context, address string) context.Context {
	if host, _, err := net.SplitHostPort(address); err == nil && host != (access.Part{}).Network() {
		address = host
	}
	return node.WithAddress(ctx, address)
}

// refuse handles a write that the node has rejected. It records the rejection, so that the tap
// method can reject the caller's next writes early. It then waits for a delay that the pacer
// derives from the write's size, and returns the error for the client. If the pacer is full, it
// throttles the connection instead.
func (a *admission) refuse(ctx context.Context, size int) error {
	if o, ok := originOf(ctx); ok {
		method, _ := grpc.Method(ctx)
		o.refusals.add(callOf(ctx, method), access.From(ctx).User, time.Now())
	}
	_, capacity := a.room()
	if !a.pacer.delay(ctx, size, maxDelayed(capacity)) {
		noteRefusal(ctx)
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// noteRefusal throttles the connection on which a call was rejected. It does nothing if other users
// share that connection.
func noteRefusal(ctx context.Context) {
	if o, ok := originOf(ctx); ok && !o.refusals.shared(time.Now()) {
		o.Conn.Refused()
	}
}

// pending returns the number of admitted calls whose handlers have not started.
func (a *admission) pending() int64 { return a.admitted.Load() - a.begun.Load() - a.abandoned.Load() }

// begin records that a call's handler has started.
func (a *admission) begin(full string) {
	if a.bounded[full] != nil {
		a.begun.Add(1)
	}
}

// reconcile corrects the count of pending calls, by removing calls that were admitted but whose
// handlers never started. It is called periodically.
func (a *admission) reconcile() {
	if free, of := a.room(); free >= of-of/4 {
		a.abandoned.Add(a.pending())
	}
}
