package fleet

import (
	"context"
	"fmt"
	"net"
	"path"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/stats"
)

// A meter counts the driver's own traffic with the members, so that it is not charged to the hosts.
// It implements stats.Handler.
type meter struct {
	sent, received atomic.Int64

	mu       sync.Mutex
	requests map[string]float64 // by method
}

type methodKey struct{}

func (m *meter) dial(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	return meteredConn{conn, m}, nil
}

type meteredConn struct {
	net.Conn
	meter *meter
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.meter.received.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.meter.sent.Add(int64(n))
	return n, err
}

// deductRequests subtracts the driver's requests from the members' counters.
func (m *meter) deductRequests(c counters) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for method, n := range m.requests {
		c[fmt.Sprintf("%s{grpc_method=%q}", requestsMetric, method)] -= n
	}
}

func (*meter) TagRPC(ctx context.Context, info *stats.RPCTagInfo) context.Context {
	return context.WithValue(ctx, methodKey{}, path.Base(info.FullMethodName))
}

func (m *meter) HandleRPC(ctx context.Context, s stats.RPCStats) {
	if _, ok := s.(*stats.OutPayload); ok {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.requests[ctx.Value(methodKey{}).(string)]++
	}
}

func (*meter) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*meter) HandleConn(context.Context, stats.ConnStats)                       {}
