package relaylimit

import (
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
)

// replyCopies is the number of copies of a reply that are in memory at once: one encoded and one
// decoded.
const replyCopies = 2

type read struct {
	limit int
	first bool
}

// Read runs a unary call that is safe to repeat. If the reply is too large, Read calls the reserve
// function and then repeats the call. That function must wait until it has reserved n more bytes of
// the budget.
func Read(ctx context.Context, reserve func(n int) error, call func(context.Context) error) error {
	for r, reserved := (read{small, true}), 0; ; reserved = r.limit {
		err := call(context.WithValue(ctx, callKey{}, r))
		size := rejectedSize(err)
		if size <= r.limit {
			return err
		}
		r = read{limit: withSlack(size)}
		if err := reserve(r.limit - reserved); err != nil {
			return err
		}
	}
}

// ReadForClient calls [Read] and reserves memory for the account that [ForClient] stored in ctx. A
// read in such a context also waits for memory without ReadForClient, but the wait then counts
// against the call's timeout.
func ReadForClient(ctx context.Context, call func(context.Context) error) error {
	c := clientOf(ctx)
	if c == nil {
		return call(ctx)
	}
	var hold *budget.Hold
	defer func() { hold.Close() }()
	return Read(ctx, func(n int) error {
		if hold == nil {
			hold = c.budget.Open(c.account, nil)
		}
		waitCtx := ctx
		// Stop waiting before the call's deadline. If the call timed out, the member would be
		// marked as unhealthy.
		if deadline, ok := ctx.Deadline(); ok {
			var cancel context.CancelFunc
			waitCtx, cancel = context.WithTimeout(ctx, time.Until(deadline)*3/4)
			defer cancel()
		}
		if hold.Acquire(waitCtx, replyCopies*n) != nil {
			budget.NoteRefusal(ctx)
			return budget.ErrExhausted
		}
		return nil
	}, call)
}

type write struct {
	method string
	await  func(size int) error
}

// Write returns a context for a unary call that must not be repeated. The call receives its reply
// in two steps. When the member begins to reply to the given method, the call runs the function
// await. It receives the reply only after that function has returned.
//
// The function's argument is the size that the member announced for the reply, or 0 if it announced
// none. If the function fails, the call drops the reply and returns the function's error.
//
// A member that expects a large reply rejects the call; see grpcbudget.RoomNeeded.
func Write(ctx context.Context, method string, await func(size int) error) context.Context {
	return context.WithValue(ctx, callKey{}, write{method, await})
}

func (l *limiter) interceptCall(ctx context.Context, method string, request, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
	switch call := ctx.Value(callKey{}).(type) {
	case read:
		if !call.first || !l.takeUnlimited() {
			return invoke(ctx, method, request, reply, cc, withLimit(opts, call.limit)...)
		}
		defer l.unlimited.Store(false)
		if l.budget != nil {
			opts = withLimit(opts, max(call.limit, int(l.budget.Stats().Limit/4)))
		}
	case write:
		// Skip other methods, which the client may call to prepare its connection.
		if call.method == method {
			return call.invoke(ctx, request, reply, cc, opts)
		}
	case nil:
		if clientOf(ctx) == nil || !isReadOnly(request) {
			break
		}
		err := ReadForClient(ctx, func(ctx context.Context) error {
			return l.interceptCall(ctx, method, request, reply, cc, invoke, opts...)
		})
		if errors.Is(err, budget.ErrExhausted) {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return err
	}
	return invoke(ctx, method, request, reply, cc, opts...)
}

func (l *limiter) takeUnlimited() bool {
	if l.unlimited.Load() {
		return false
	}
	s := l.budget.Stats()
	return s.Used < s.Limit/2 && l.unlimited.CompareAndSwap(false, true)
}

func (w write) invoke(ctx context.Context, request, reply any, cc *grpc.ClientConn, opts []grpc.CallOption) error {
	ctx = grpcbudget.AskForSmallReply(ctx)
	s, err := cc.NewStream(grpcbudget.AskForSizes(ctx), &grpc.StreamDesc{}, w.method, opts...)
	if err != nil {
		return err
	}
	if err := s.SendMsg(request); err != nil {
		return err
	}
	if header, _ := s.Header(); header != nil { // if Header fails, RecvMsg reports the error
		if err := w.await(grpcbudget.AnnouncedSize(header)); err != nil {
			// End the stream by sending a second request, which gRPC rejects synchronously. Do not
			// cancel it: gRPC would then fill in the results of the call options only later, and
			// the caller could wrongly conclude that the write was never sent.
			_ = s.SendMsg(request)
			return err
		}
	}
	return s.RecvMsg(reply)
}

func isReadOnly(request any) bool {
	switch r := request.(type) {
	case *pb.RangeRequest:
		return true
	case *pb.TxnRequest:
		writes := func(op *pb.RequestOp) bool { return op.GetRequestRange() == nil }
		return !slices.ContainsFunc(r.Success, writes) && !slices.ContainsFunc(r.Failure, writes)
	}
	return false
}
