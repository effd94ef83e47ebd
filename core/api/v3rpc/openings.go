package v3rpc

import (
	"context"
	"net"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/internal/budget"
)

// The memory that open streams, waiting calls and watchers may take.
const (
	// connAllowance is for each connection.
	connAllowance = 1 << 20
	// requestAllowance is for each stream that this process opens for a client's request.
	requestAllowance = 16 << 10
	// ledgerBytes is shared by all that exceeds these.
	ledgerBytes = 64 << 20
)

// What they take, in bytes.
const (
	streamCost = 20 << 10
	// mountedCost includes the streams that a lock or an election opens for the call.
	mountedCost = 64 << 10
	// waitingCost is that of a call or a renewal that waits in a goroutine of its own.
	waitingCost = 8 << 10
)

// allowing gives each client's connection its allowance.
type allowing struct {
	clients
	limits *limits
}

func (l allowing) Accept() (net.Conn, error) {
	conn, err := l.clients.Accept()
	if c, ok := conn.(client); ok {
		c.from.limits, c.from.allowance = l.limits, budget.NewAllowance(connAllowance)
		return c, err
	}
	return conn, err
}

// bounded returns account, or budget.Unbounded for a caller who may do anything to the cluster:
// root, and everybody without authentication.
func (l *limits) bounded(account string) string {
	if state := l.guard.node.View().Auth; !state.Enabled || state.CheckAdmin(account) == nil {
		return budget.Unbounded
	}
	return account
}

// openTab charges cost and the headers of a call. A call in process is free, because the client's
// request has been counted where it arrived.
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

// openCallTab is openTab for a unary call, which the guard may not have seen yet.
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

// tabOf returns the tab of a stream, or nil if the stream is exempt.
func tabOf(ctx context.Context) *budget.Tab {
	if s, ok := ctx.Value(limitedKey{}).(*limitedStream); ok {
		return s.tab
	}
	return nil
}
