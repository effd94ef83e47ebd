package v3rpc

import (
	"context"
	"net"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/budget"
)

// Memory limits for open streams, waiting calls and watchers.
const (
	// connAllowance is the memory that each connection may use before it draws on the shared
	// budget.Ledger.
	connAllowance = 1 << 20
	// requestAllowance is the equivalent of connAllowance for an in-process stream that is opened
	// on behalf of a client. Each such stream has its own allowance.
	requestAllowance = 16 << 10
	// ledgerBytes is the size of the shared memory pool that connections and streams draw on once
	// they exceed their own allowances.
	ledgerBytes = 64 << 20
)

// Estimated memory costs, in bytes.
const (
	streamCost = 20 << 10
	// mountedCost is the cost of a call to a mounted service, such as a lock or an election. It
	// includes the streams that the service opens for the call.
	mountedCost = 64 << 10
	// waitingCost is the memory charged for a call or lease renewal that waits in its own
	// goroutine.
	waitingCost = 8 << 10
)

// allowanceListener gives each client connection its memory allowance.
type allowanceListener struct {
	clientListener
	limits *limits
}

func (l allowanceListener) Accept() (net.Conn, error) {
	conn, err := l.clientListener.Accept()
	if c, ok := conn.(clientConn); ok {
		c.from.limits, c.from.allowance = l.limits, budget.NewAllowance(connAllowance)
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

// openTab opens a budget.Tab, which counts a call's memory. The initial charge is the cost argument
// plus the size of the call's headers, in bytes. An in-process call is not charged, because the
// client request that caused it has already been charged.
func (l *limits) openTab(ctx context.Context, cost int, account func() string) (*budget.Tab, error) {
	o, ok := originOf(ctx)
	if !ok {
		return l.ledger.Open(budget.NewAllowance(requestAllowance), account), nil
	}
	tab := l.ledger.Open(o.allowance, account)
	if !tab.Take(cost + headerCost(ctx)) {
		noteRefusal(ctx)
		return nil, rpctypes.ErrGRPCRequestTooManyRequests
	}
	return tab, nil
}

// openCallTab is like openTab, for a unary call whose caller may not have been authenticated yet.
func (l *limits) openCallTab(ctx context.Context, cost int) (*budget.Tab, error) {
	return l.openTab(ctx, cost, func() string { return l.bounded(l.accountOfRequest(ctx)) })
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
