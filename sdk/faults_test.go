package sdk_test

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/types/known/emptypb"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/sdk"
)

var errReset = status.Error(codes.Unavailable, "connection reset by the test")

// link is a network path to a member that can be cut or frozen.
type link struct {
	member *membertest.Member
	cut    atomic.Bool
	frozen atomic.Bool
	// stalling makes the link freeze after the next byte.
	stalling atomic.Bool
	writes   atomic.Int64
	conns    sync.Map
}

type linkConn struct {
	net.Conn
	link   *link
	closed chan struct{}
	once   sync.Once
}

func (c *linkConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.link.frozen.Load() {
		<-c.closed
		return 0, net.ErrClosed
	}
	if c.link.stalling.Load() {
		c.link.frozen.Store(true)
		return min(n, 1), err
	}
	return n, err
}

func (c *linkConn) Write(p []byte) (int, error) {
	c.link.writes.Add(1)
	return c.Conn.Write(p)
}

func (c *linkConn) Close() error {
	c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (l *link) dial(ctx context.Context, addr string) (net.Conn, error) {
	if l.cut.Load() {
		return nil, net.ErrClosed
	}
	conn, err := l.member.Dial(ctx, addr)
	if err != nil {
		return nil, err
	}
	l.conns.Store(conn, nil)
	return &linkConn{Conn: conn, link: l, closed: make(chan struct{})}, nil
}

func (l *link) sever() {
	l.cut.Store(true)
	for conn := range l.conns.Range {
		_ = conn.(net.Conn).Close()
	}
}

func connect(t *testing.T, dial func(context.Context, string) (net.Conn, error), endpoints ...string) *sdk.Client {
	t.Helper()
	c := must.Get(sdk.Open(t.Context(), sdk.Config{Endpoints: endpoints, Dial: dial}))
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// interceptor controls how a proxy handles a Txn or LeaseGrant request. It may call execute now,
// later or never. If it returns an error, the client gets that error instead of the reply.
type interceptor func(request any, execute func()) error

// intercepted returns a client whose calls reach the member through a proxy.
func intercepted(t *testing.T, m *membertest.Member, intercept interceptor) *sdk.Client {
	t.Helper()
	up := must.Get(grpc.NewClient("passthrough:///member", grpc.WithContextDialer(
		m.Dial,
	), grpc.WithTransportCredentials(insecure.NewCredentials())))
	t.Cleanup(func() { _ = up.Close() })
	return proxied(t, up, intercept)
}

// proxied starts a proxy that forwards to the given connection, and returns a client of that proxy.
// The proxy does not know the message types: it decodes each message as an emptypb.Empty, which
// keeps the contents as unknown fields.
func proxied(t *testing.T, up grpc.ClientConnInterface, intercept interceptor) *sdk.Client {
	t.Helper()
	server := grpc.NewServer(grpc.UnknownServiceHandler(func(_ any, s grpc.ServerStream) error {
		method, _ := grpc.Method(s.Context())
		md, _ := metadata.FromIncomingContext(s.Context())
		ctx := metadata.NewOutgoingContext(s.Context(), md)
		var request any = new(emptypb.Empty)
		hook := interceptor(func(_ any, execute func()) error { execute(); return nil })
		switch method {
		case pb.Watch_Watch_FullMethodName, pb.Lease_LeaseKeepAlive_FullMethodName:
			return proxyStream(ctx, up, method, s)
		case pb.KV_Txn_FullMethodName:
			request, hook = new(pb.TxnRequest), intercept
		case pb.Lease_LeaseGrant_FullMethodName:
			request, hook = new(pb.LeaseGrantRequest), intercept
		}
		if intercept == nil {
			hook = func(_ any, execute func()) error { execute(); return nil }
		} else {
			ctx = context.WithoutCancel(ctx) // the request may be executed after the call has ended
		}
		if err := s.RecvMsg(request); err != nil {
			return err
		}
		var reply emptypb.Empty
		var header, trailer metadata.MD
		var failure error
		if err := hook(request, func() {
			failure = up.Invoke(ctx, method, request, &reply, grpc.Header(&header), grpc.Trailer(&trailer))
		}); err != nil {
			return err
		}
		_ = s.SetHeader(header)
		s.SetTrailer(trailer)
		if failure != nil {
			return failure
		}
		return s.SendMsg(&reply)
	}))
	listener := bufconn.Listen(1 << 16)
	go func() { _ = server.Serve(listener) }()
	t.Cleanup(server.Stop)
	return connect(t, func(ctx context.Context, _ string) (net.Conn, error) { return listener.DialContext(ctx) }, "proxy:1")
}

// proxyStream forwards the requests and responses of a stream.
func proxyStream(ctx context.Context, up grpc.ClientConnInterface, method string, s grpc.ServerStream) error {
	var m emptypb.Empty
	if err := s.RecvMsg(&m); err != nil {
		return err
	}
	stream, err := up.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}, method)
	if err == nil {
		err = stream.SendMsg(&m)
		go func() {
			var next emptypb.Empty
			for s.RecvMsg(&next) == nil && stream.SendMsg(&next) == nil {
			}
		}()
	}
	for err == nil {
		if err = stream.RecvMsg(&m); err == nil {
			err = s.SendMsg(&m)
		}
	}
	return err
}
