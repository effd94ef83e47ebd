package v3rpc

import (
	"context"
	"net"
	"slices"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/socket"
)

const (
	// intakeBytes is what the requests that one connection is sending may come to, beyond what
	// the window lets each call send before anybody reads it.
	intakeBytes = 64 << 20
	// intakePatience is how long a call waits for others of its connection that don't finish their requests.
	intakePatience = 5 * time.Second
)

// receive reads the request of a call. Only so many of one connection are read at a time: grpc lets a client
// send the whole message as soon as anybody reads it, and keeps what comes for as long as the client takes.
func receive(ctx context.Context, decode func(any) error, r any) error {
	o, _ := originOf(ctx)
	if o.refusals != nil && o.refusals.active.Load() {
		o.refusals.noteUser(access.From(ctx).User, time.Now())
	}
	if turns := o.intake; turns != nil {
		if !turns.TryAcquire(1) {
			if err := o.await(ctx); err != nil {
				return err
			}
		}
		defer turns.Release(1)
	}
	return decode(r)
}

// await waits for a turn to read a request.
func (o origin) await(ctx context.Context) error {
	if o.limits != nil {
		tab, err := o.limits.openCallTab(ctx, waitingCost)
		if err != nil {
			return err
		}
		defer tab.Close()
	}
	patience, cancel := context.WithTimeout(ctx, intakePatience)
	defer cancel()
	switch err := o.intake.Acquire(patience, 1); {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return rpctypes.ErrGRPCRequestTooManyRequests
}

// origin is the remote address of a client's connection, and leads to what its calls share.
type origin struct {
	access.Addr
	intake    *semaphore.Weighted
	refusals  *refusals
	limits    *limits // set with allowance, by allowing
	allowance *budget.Allowance
	text      string // formatted once, since the journal asks at each write
}

func (o origin) String() string { return o.text }

// clients has each client's connection take in requests in turns.
type clients struct {
	net.Listener
	turns int64
}

func (l clients) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	c = socket.Buffered(c)
	from, ok := c.RemoteAddr().(access.Addr)
	if !ok { // a part of this program
		return c, nil
	}
	return client{c, origin{Addr: from, intake: semaphore.NewWeighted(l.turns), refusals: new(refusals), text: from.String()}}, nil
}

type client struct {
	net.Conn
	from origin
}

func (c client) RemoteAddr() net.Addr { return c.from }

// receiving has the unary calls of generated services read their requests by receive.
type receiving struct{ grpc.ServiceRegistrar }

func (r receiving) RegisterService(desc *grpc.ServiceDesc, impl any) {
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
