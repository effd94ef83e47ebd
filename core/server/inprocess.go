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
	"github.com/musterhq/muster/internal/budget/grpcbudget"
	"github.com/musterhq/muster/internal/interval"
)

// InProcess connects to this member's own client port without a network, and mounts what is served beside it.
type InProcess struct {
	queue  *connQueue
	router *access.Router
	// forCaller makes a context whose calls are those of the request it belongs to.
	forCaller func(context.Context) context.Context
	ready     func(context.Context) error
	serving   func()
	hub       *watch.Hub
	rpc       *v3rpc.Server
	insight   *Insight
}

// MayRead tells whether the caller of a request may read all keys that begin so, as a range or a watch of his would be told now.
func (p InProcess) MayRead(ctx context.Context, prefix string) error {
	return p.rpc.MayRead(ctx, prefix)
}

// Stand makes the context of a request that lasts: with it, MayRead follows its caller through changes of users and roles.
func (p InProcess) Stand(ctx context.Context) context.Context { return p.rpc.Stand(ctx) }

// Owed lists who watches keys that begin so at this member and has yet to be sent something.
func (p InProcess) Owed(prefix string) []watch.Debt {
	return p.hub.Owed(interval.Prefix([]byte(prefix)))
}

// Seekers are the addresses of those who have looked for Config.SoughtKey at this member since.
func (p InProcess) Seekers(since time.Time) []string { return p.rpc.Seekers(since) }

// WaitReady returns once the member serves.
func (p InProcess) WaitReady(ctx context.Context) error { return p.ready(ctx) }

// Serving tells that what is mounted serves as well, for which the member waits a
// moment before it says that it is ready.
func (p InProcess) Serving() { p.serving() }

// Handle serves HTTP requests at a pattern of [http.ServeMux] on the client port. The handler must
// declare its access, as in access.Route{Handler: h, Access: access.User}; otherwise Handle returns
// an error. The request's context carries its caller, and so does each call made with it.
func (p InProcess) Handle(pattern string, h http.Handler) error { return p.router.Mount(pattern, h) }

// Conn is a gRPC connection as part; calls with the context of a request are made for its caller, whatever
// metadata came along.
func (p InProcess) Conn(part access.Part) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///in-process", append(grpcbudget.ReplyMeter{Converts: true}.DialOptions(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(math.MaxInt32)), // as servers' replies are: as long as it takes
		grpc.WithContextDialer(p.Dial(part)), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithUnaryInterceptor(func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, next grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			return next(p.forCaller(ctx), method, req, reply, cc, opts...)
		}),
		grpc.WithStreamInterceptor(func(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, next grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
			return next(p.forCaller(ctx), desc, cc, method, opts...)
		}))...)
}

// Dial connects as a part of this program, which may read what it says and
// nothing else once users are on. A call that comes with the context of somebody's
// request is made for him instead. The address is not looked at: the
// function has the form that clients take a dialer in.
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

// inProcessConn says who is at the other end in its remote address.
type inProcessConn struct {
	net.Conn
	part access.Part
}

func (c inProcessConn) RemoteAddr() net.Addr { return c.part }
