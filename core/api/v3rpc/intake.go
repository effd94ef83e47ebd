package v3rpc

import (
	"context"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/socket"
	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// intakeBytes limits the total size of the requests that are being read from one connection.
	// Each call's initial flow-control window is not counted.
	intakeBytes = 64 << 20
	// intakeTimeout is how long a call waits behind unfinished requests on the same connection.
	intakeTimeout = 5 * time.Second
)

// receive reads the request of a call. It limits the concurrent reads on one connection. The limit
// is needed because, once reading starts, gRPC lets the client send the whole message, and buffers
// the data for as long as the client takes to finish.
func receive(ctx context.Context, decode func(any) error, r any) error {
	o, _ := originOf(ctx)
	o.noteUser(ctx)
	if turns := o.intake; turns != nil {
		if !turns.TryAcquire(1) {
			if err := o.waitForIntake(ctx); err != nil {
				return err
			}
		}
		defer turns.Release(1)
	}
	return decode(r)
}

// noteUser records who uses the connection, once a write on it has been refused.
func (o origin) noteUser(ctx context.Context) {
	if o.refusals != nil && o.refusals.active.Load() {
		o.refusals.noteUser(access.From(ctx).User, time.Now())
	}
}

// waitForIntake waits until the connection has a free slot to read a request.
func (o origin) waitForIntake(ctx context.Context) error {
	if o.limits != nil {
		release, err := o.limits.chargeCall(ctx, budget.Client{}, false, waitingCost)
		if err != nil {
			return err
		}
		defer release()
	}
	waitCtx, cancel := context.WithTimeout(ctx, intakeTimeout)
	defer cancel()
	switch err := o.intake.Acquire(waitCtx, 1); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// An origin is a client connection's remote address, plus the state that its calls share.
type origin struct {
	access.Addr
	intake        *semaphore.Weighted
	refusals      *refusals
	limits        *limits // allowanceListener sets this field together with the allowances
	waits, others *budget.Allowance
	leaving       *atomic.Bool // see disconnectIfUseless
	text          string       // the address as a string, cached because every write is journaled with it
}

func (o origin) String() string { return o.text }

// clientListener attaches a value of type origin to each client connection. That value limits how
// many requests are read from the connection at once.
type clientListener struct {
	net.Listener
	turns int64
}

func (l clientListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c = socket.Buffered(c)
	from, ok := c.RemoteAddr().(access.Addr)
	if !ok { // an in-process connection
		return c, nil
	}
	return clientConn{c, origin{Addr: from, intake: semaphore.NewWeighted(l.turns), refusals: new(refusals), text: from.String()}}, nil
}

type clientConn struct {
	net.Conn
	from origin
}

func (c clientConn) RemoteAddr() net.Addr { return c.from }

// intakeRegistrar registers generated gRPC services so that their unary calls read requests through
// the function receive.
type intakeRegistrar struct{ grpc.ServiceRegistrar }

func (r intakeRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	own := *desc
	own.Methods = slices.Clone(own.Methods)
	for i := range own.Methods {
		serve := own.Methods[i].Handler
		own.Methods[i].Handler = func(srv any, ctx context.Context, decode func(any) error, in grpc.UnaryServerInterceptor) (any, error) {
			return serve(srv, ctx, func(v any) error { return receive(ctx, decode, v) }, in)
		}
	}
	r.ServiceRegistrar.RegisterService(&own, impl)
}
