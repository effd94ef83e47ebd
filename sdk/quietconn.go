package sdk

import (
	"context"
	"net"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// A server takes the orderly close of a presence stream's connection for the death of the process. The
// stream therefore has a second, quiet connection to its member. On the first, the kernel would send a
// reset for a busy process that dies with unread data, and the client would close in the orderly way
// when it leaves a slow member.

func wantsQuiet(opts []grpc.CallOption) bool {
	return slices.Contains(opts, grpc.CallOption(clientinfo.Quiet{}))
}

// newStream opens a stream on m, and returns a function to call once the stream has failed. If a quiet
// connection is wanted but fails, it uses the first, which alone tells whether m is usable.
func (m *member) newStream(
	ctx context.Context, desc *grpc.StreamDesc, method string, opts []grpc.CallOption,
) (s grpc.ClientStream, release func(), err error) {
	if wantsQuiet(opts) && m.cc.awaitReady(ctx) {
		if s, err = m.quiet.NewStream(ctx, desc, method, opts...); err == nil {
			return s, m.quiet.release, nil
		}
		m.quiet.release()
	}
	s, err = m.cc.NewStream(ctx, desc, method, opts...)
	return s, func() {}, err
}

// quietCredentials make connections that close with a reset until the client itself is closed, after
// which nothing renews its leases.
type quietCredentials struct {
	credentials.TransportCredentials
	clientClosed <-chan struct{}
}

func (q quietCredentials) ClientHandshake(
	ctx context.Context, authority string, raw net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := q.TransportCredentials.ClientHandshake(ctx, authority, raw)
	if err != nil {
		return nil, nil, err
	}
	return quietConn{conn, raw, q.clientClosed}, info, nil
}

func (q quietCredentials) Clone() credentials.TransportCredentials {
	return quietCredentials{q.TransportCredentials.Clone(), q.clientClosed}
}

type quietConn struct {
	net.Conn
	raw          net.Conn
	clientClosed <-chan struct{}
}

// Close omits TLS's closing alert, after which the server would read no further.
func (c quietConn) Close() error {
	if tcp, ok := c.raw.(interface{ SetLinger(int) error }); ok && !chanutil.IsClosed(c.clientClosed) {
		_ = tcp.SetLinger(0) // fails only if the connection is closed
	}
	return c.raw.Close()
}
