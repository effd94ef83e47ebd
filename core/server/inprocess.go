package server

import (
	"context"
	"errors"
	"io"
	"math"
	"net"
	"net/http"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
)

// InProcess lets a component that runs inside a member reach that member without a network. It
// opens connections to the member's services and mounts HTTP routes on the client port.
type InProcess struct {
	queue  *connQueue
	router *access.Router
	// forCaller derives a context from the context of an incoming request. Calls made with the
	// derived context use the identity of the client that sent the request.
	forCaller func(context.Context) context.Context
	ready     func(context.Context) error
	serving   func()
	hub       *watch.Hub
	rpc       *v3rpc.Server
	insight   *Insight
}

// MayRead returns nil if the caller in ctx may currently read all keys with the prefix. It applies
// the same check as a range or watch request.
func (p InProcess) MayRead(ctx context.Context, prefix string) error {
	return p.rpc.MayRead(ctx, prefix)
}

// Stand returns a context for a long-running request. With that context, MayRead still recognizes
// the caller after users or roles change.
func (p InProcess) Stand(ctx context.Context) context.Context { return p.rpc.StreamContext(ctx) }

// Lasting returns a context for a long-running request. Calls made with that context keep the
// caller's identity after users or roles change. See [v3rpc.Server.LongLivedContext].
// Recipes may combine the writes of such requests if they have the same caller.
func (p InProcess) Lasting(ctx context.Context) context.Context {
	return clientinfo.WithCaller(p.rpc.LongLivedContext(ctx), access.From(ctx))
}

// Streams returns what a mounted gRPC stream needs to serve its caller from memory.
func (p InProcess) Streams() v3rpc.Streams { return p.rpc.Streams() }

// Owed returns the backlog of each watch stream on this member that watches prefix and has
// undelivered events.
func (p InProcess) Owed(prefix string) []watch.Backlog {
	return p.hub.Backlogs(interval.Prefix([]byte(prefix)))
}

// WaitReady blocks until the member is serving or ctx is done.
func (p InProcess) WaitReady(ctx context.Context) error { return p.ready(ctx) }

// WaitReadable is like WaitReady, but returns early if the member has started without a quorum and
// serves its own data. Only then is the result not zero: it says when that data was last current.
func (p InProcess) WaitReadable(ctx context.Context) (current time.Time, _ error) {
	return p.insight.server.node.WaitReadable(ctx)
}

// ClusterID returns the ID of the member's cluster.
func (p InProcess) ClusterID() uint64 { return p.insight.server.node.ClusterID() }

// MemberToken returns a short-lived enrollment token for the member with the given name.
func (p InProcess) MemberToken(ctx context.Context, name string) (string, error) {
	return p.insight.server.issuer.MemberToken(ctx, name)
}

// Serving signals that the mounted component is serving. Before the member reports readiness, it
// waits for this signal, up to a time limit.
func (p InProcess) Serving() { p.serving() }

// Handle mounts h on the client port, at a pattern in the syntax of [http.ServeMux]. The handler
// must declare its access level, as in access.Route{Handler: h, Access: access.User}; otherwise
// Handle returns an error. A request's context carries the caller's identity, which applies to each
// call made with that context.
func (p InProcess) Handle(pattern string, h http.Handler) error { return p.router.Mount(pattern, h) }

// Conn returns a gRPC connection with the identity of the given component. A call made with a
// request's context uses the identity of that request's caller instead, regardless of the call's
// metadata.
func (p InProcess) Conn(part access.Part) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///in-process", append(grpcbudget.ReplyMeter{Converts: true}.DialOptions(),
		// replies have no size limit
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)),
		grpc.WithContextDialer(p.Dial(part)), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return next(p.forCaller(ctx), method, req, reply, cc, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return next(p.forCaller(ctx), desc, cc, method, opts...)
		}))...)
}

// Dial returns a dialer whose connections have the identity of the given component. With
// authentication enabled, the component may read only the prefix that it declares. A call made with
// a request's context uses the identity of that request's caller instead. The dialer ignores its
// address argument.
func (p InProcess) Dial(part access.Part) func(ctx context.Context, addr string) (net.Conn, error) {
	return func(ctx context.Context, _ string) (net.Conn, error) {
		ours, theirs := net.Pipe()
		select {
		case p.queue.conns <- inProcessConn{theirs, part}:
			return ours, nil
		case <-p.queue.done:
			return nil, errors.Join(io.ErrClosedPipe, ours.Close(), theirs.Close())
		case <-ctx.Done():
			return nil, errors.Join(ctx.Err(), ours.Close(), theirs.Close())
		}
	}
}

// An inProcessConn identifies the calling component through its remote address.
type inProcessConn struct {
	net.Conn
	part access.Part
}

func (c inProcessConn) RemoteAddr() net.Addr { return c.part }
