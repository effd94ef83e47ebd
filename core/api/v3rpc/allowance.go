package v3rpc

import (
	"context"
	"net"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// Memory limits for open streams, waiting calls and watchers.
const (
	// connAllowance is the memory that each connection may use before it draws on the shared
	// budget.Ledger.
	connAllowance = 1 << 20
	// requestAllowance is the equivalent of connAllowance for an in-process stream that is opened
	// on behalf of a client. Each such stream has its own allowance.
	requestAllowance = 16 << 10
	// leastMemory is the memory that every member is assumed to have.
	leastMemory = 256 << 20
)

// Measured memory costs, in bytes. Goroutine stacks make up more than half of each.
const (
	streamCost    = 26 << 10
	keepAliveCost = 14 << 10
	// mountedCost is the cost of a call to a mounted service, such as a lock or an election. It
	// includes the streams that the service opens for the call.
	mountedCost = 76 << 10
	// requestCharge is the cost of an HTTP request that waits, with the streams opened for it.
	requestCharge = 64 << 10
	// waitingCost is the memory charged for a call or lease renewal that waits in its own
	// goroutine.
	waitingCost = 8 << 10
)

// poolSizes returns the sizes of the memory pools that connections and streams draw on once they
// exceed their own allowances. The first is for calls that wait for events (see access.Waits), and
// the second for all others. They grow with the member's memory, because no fixed size both protects
// a small member and admits the programs that a large one can serve.
func poolSizes(memory int64) (waits, others int64) {
	waits = max(memory, leastMemory) / 3
	return waits, waits / 4
}

// allowanceListener gives each client connection an allowance for each memory pool.
type allowanceListener struct {
	clientListener
	limits *limits
}

func (l allowanceListener) Accept() (net.Conn, error) {
	conn, err := l.clientListener.Accept()
	if c, ok := conn.(clientConn); ok {
		c.from.limits, c.from.leaving = l.limits, new(atomic.Bool)
		c.from.waits, c.from.others = budget.NewAllowance(connAllowance), budget.NewAllowance(connAllowance)
		return c, err
	}
	return conn, err
}

// The bounded method returns the budget account to charge. Normally that is the given account. It
// is budget.Unbounded if the caller has the root role or authentication is disabled.
func (l *limits) bounded(account string) string {
	if state := l.guard.node.View().Auth; !state.Enabled || state.CheckAdmin(account) == nil {
		return budget.Unbounded
	}
	return account
}

// openTab opens a budget.Tab, which counts a call's memory until release is called. The argument
// waits selects the pool. The initial charge is the cost argument plus the size of the call's
// headers, in bytes. An in-process call is not charged, because the client request that caused it
// has already been charged.
func (l *limits) openTab(
	ctx context.Context, c budget.Client, waits bool, cost int, account func() string,
) (_ *budget.Tab, release func(), _ error) {
	o, remote := originOf(ctx)
	if remote {
		cost += headerCost(ctx)
	} else {
		o.waits, cost = budget.NewAllowance(requestAllowance), 0
		o.others = o.waits
	}
	if !waits {
		tab := l.others.Open(o.others, account)
		if c != (budget.Client{}) {
			tab.For(c)
		}
		if !tab.Take(cost) {
			noteRefusal(ctx)
			l.disconnectIfUseless(o, c)
			return nil, nil, rpctypes.ErrGRPCRequestTooManyRequests
		}
		return tab, tab.Close, nil
	}
	// These refusals do not throttle the connection, because that would delay its renewals.
	reason := errNoStream
	if leave, ok := grpcbudget.HoldStream(ctx, l.waitingStreams); ok {
		if tab := l.ledger.Open(o.waits, account).For(c); tab.Take(cost) {
			return tab, func() { tab.Close(); leave() }, nil
		}
		leave()
		reason = watch.ErrNoRoom
		l.disconnectIfUseless(o, c)
	}
	l.guard.noteRefusedWatch(ctx, reason)
	return nil, nil, waitError{reason}
}

// chargeCall is like openTab, for a unary call whose caller may not have been authenticated yet.
// The zero Client is for a brief call, which the member's free memory does not limit.
func (l *limits) chargeCall(ctx context.Context, c budget.Client, waits bool, cost int) (release func(), err error) {
	_, release, err = l.openTab(ctx, c, waits, cost, func() string { return l.bounded(l.accountOfRequest(ctx)) })
	return release, err
}

func headerCost(ctx context.Context) (n int) {
	const fieldOverhead = 32
	md, _ := metadata.FromIncomingContext(ctx)
	for name, values := range md {
		for _, v := range values {
			n += len(name) + len(v) + fieldOverhead
		}
	}
	return n
}

// tabOf returns the budget.Tab that counts a stream's memory, or nil if the stream is exempt from
// the budget.
func tabOf(ctx context.Context) *budget.Tab {
	if s, ok := ctx.Value(limitedKey{}).(*limitedStream); ok {
		return s.tab
	}
	return nil
}
