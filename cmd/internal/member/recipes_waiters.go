package member

import (
	"context"
	"slices"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// withdrawTimeout bounds how long a stopping member waits for pending Lock and Campaign calls to
// delete their keys.
const withdrawTimeout = 2 * time.Second

// waiters tracks the Lock and Campaign calls of a member, so that the member can end them before it
// stops.
type waiters struct {
	// lasting returns a context whose credentials stay valid when other users or roles change.
	lasting func(context.Context) (context.Context, error)

	ctx    context.Context
	cancel context.CancelFunc
	mu     sync.Mutex // ensures that calls.Add happens before calls.Wait
	calls  sync.WaitGroup
}

func newWaiters(lasting func(context.Context) (context.Context, error)) *waiters {
	w := &waiters{lasting: lasting}
	w.ctx, w.cancel = context.WithCancel(context.Background())
	return w
}

// stop cancels the running calls, rejects new ones, and waits for the cancelled calls to return.
func (w *waiters) stop() {
	w.mu.Lock()
	w.cancel()
	w.mu.Unlock()
	chanutil.WaitAtMost(withdrawTimeout, w.calls.Wait)
}

// track wraps the handler of Lock or Campaign, so that the stop method can cancel its calls.
func (w *waiters) track(handler grpc.MethodHandler) grpc.MethodHandler {
	return func(srv any, ctx context.Context, decode func(any) error, interceptor grpc.UnaryServerInterceptor) (any, error) {
		w.mu.Lock()
		if w.ctx.Err() != nil {
			w.mu.Unlock()
			return nil, rpctypes.ErrGRPCStopped
		}
		w.calls.Add(1)
		w.mu.Unlock()
		defer w.calls.Done()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		defer context.AfterFunc(w.ctx, cancel)() //nolint:contextcheck // the member's context, not the call's
		reply, err := handler(srv, ctx, decode, w.withLasting(interceptor))
		if err != nil && w.ctx.Err() != nil {
			err = rpctypes.ErrGRPCStopped
		}
		return reply, err
	}
}

// withLasting returns an interceptor that first runs the given interceptor, which identifies the
// caller. It then runs the handler with a context whose credentials stay valid when other users or
// roles change.
func (w *waiters) withLasting(next grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
		return next(ctx, req, info, func(ctx context.Context, req any) (any, error) {
			ctx, err := w.begin(ctx)
			if err != nil {
				return nil, err
			}
			reply, err := handler(ctx, req)
			return reply, explainLostLogin(ctx, err)
		})
	}
}

// explainLostLogin returns a clearer error for a call whose user was deleted, or had its password
// changed, while the call waited. It returns other errors unchanged.
func explainLostLogin(ctx context.Context, err error) error {
	if status.Convert(err).Message() != status.Convert(rpctypes.ErrGRPCUserEmpty).Message() {
		return err
	}
	if user, _ := ctx.Value(loginKey{}).(string); user != "" {
		return status.Errorf(codes.Unauthenticated, "muster: user %q was deleted or the password was changed: log in again", user)
	}
	return err
}

type loginKey struct{}

// begin returns the context for a long-running call. The credentials in that context stay valid
// when other users or roles change. The caller must already have been identified.
func (w *waiters) begin(ctx context.Context) (context.Context, error) {
	ctx, err := w.lasting(context.WithValue(ctx, loginKey{}, access.From(ctx).User))
	return ctx, status.FromContextError(err).Err()
}

// observe wraps the handler of a stream, so that the stream's credentials stay valid when other
// users or roles change.
func (w *waiters) observe(handler grpc.StreamHandler) grpc.StreamHandler {
	return func(srv any, stream grpc.ServerStream) error {
		ctx, err := w.begin(stream.Context())
		if err != nil {
			return err
		}
		return explainLostLogin(ctx, handler(srv, lastingStream{stream, ctx}))
	}
}

type lastingStream struct {
	grpc.ServerStream
	ctx context.Context
}

func (s lastingStream) Context() context.Context { return s.ctx }

// registrar returns a registrar that adds services to r and tracks their Lock and Campaign calls.
func (w *waiters) registrar(r grpc.ServiceRegistrar) grpc.ServiceRegistrar {
	return trackingRegistrar{r, w}
}

type trackingRegistrar struct {
	next    grpc.ServiceRegistrar
	waiters *waiters
}

func (r trackingRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	tracked := *desc
	tracked.Methods = slices.Clone(desc.Methods)
	for i, m := range tracked.Methods {
		if m.MethodName == "Lock" || m.MethodName == "Campaign" {
			tracked.Methods[i].Handler = r.waiters.track(m.Handler)
		}
	}
	tracked.Streams = slices.Clone(desc.Streams)
	for i, s := range tracked.Streams {
		if s.StreamName == "Observe" {
			tracked.Streams[i].Handler = r.waiters.observe(s.Handler)
		}
	}
	r.next.RegisterService(&tracked, impl)
}
