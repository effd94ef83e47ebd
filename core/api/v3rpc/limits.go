package v3rpc

import (
	"context"
	"errors"
	"math"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	defaultBudget = 64 << 20
	// fewKeys is how many keys a call may examine without acquiring a concurrency slot.
	fewKeys = 1024
)

// limits applies the member's budget to calls. Internal calls are exempt; in-process calls made on
// behalf of a client are charged to that client.
type limits struct {
	guard  *guard
	budget *budget.Budget
	scans  *budget.Gate
	// streamTurns limits how many streamed ranges build a part at once. Otherwise hundreds of them
	// would be runnable, and a lease renewal would wait behind all of them at each of its steps. It
	// is not a Gate, which waits for free memory, because the streams already hold theirs.
	streamTurns chan struct{}
	// Limits concurrent reads of elections with large values; see electionTurn.
	elections  *budget.Gate
	ledger     *budget.Ledger // counts the memory of calls that wait for events; see openTab
	others     *budget.Ledger // counts the memory of all other open calls
	slowWrites *slowWrites
	receiver   grpcbudget.Receiver
	requests   sync.Pool // *unaryRequest
	large      largeRequests
	waiting    atomic.Int64 // bytes of stream messages that are built and waiting for a reservation
	copied     atomic.Int64 // bytes of huge replies since the last forced garbage collection

	waitingStreams      int64 // how many calls on one connection may wait for events
	clusterID, memberID uint64
}

func newLimits(cfg Config, g *guard) *limits {
	l := &limits{guard: g, budget: cfg.Budget, scans: cfg.Budget.NewGate(), elections: cfg.Budget.NewGate()}
	l.streamTurns = make(chan struct{}, max(1, runtime.GOMAXPROCS(0)/2))
	waits, others := poolSizes(budget.ProcessMemory())
	l.ledger, l.others = cfg.Budget.NewLedger(waits), cfg.Budget.NewLedger(others)
	l.slowWrites, l.waitingStreams = newSlowWrites(cfg.Node), grpcbudget.WaitingStreams(cfg.MaxConcurrentStreams)
	l.clusterID, l.memberID = cfg.ClusterID, cfg.MemberID
	l.receiver = grpcbudget.Receiver{
		Budget: cfg.Budget, Codec: newCodec(), MaxBytes: cfg.MaxMessageBytes,
		Account: l.accountOfRequest, Exhausted: rpctypes.ErrGRPCRequestTooManyRequests,
	}
	return l
}

// exempt reports whether a call is internal, and so exempt from the budget.
func (l *limits) exempt(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return true
	}
	if _, inside := p.Addr.(access.Part); !inside {
		return false
	}
	c := l.guard.carrier
	return len(metadata.ValueFromIncomingContext(ctx, c.from)) == 0 && len(metadata.ValueFromIncomingContext(ctx, c.via)) == 0
}

// account returns the account of a call that the guard has admitted.
func (l *limits) account(ctx context.Context) string { return budget.Account(l.guard.client(ctx)) }

// accountOfRequest is like account, for a call whose caller may not have been authenticated yet.
func (l *limits) accountOfRequest(ctx context.Context) string {
	if entered, err := l.guard.authorizeFor(ctx, access.Keys); err == nil {
		ctx = entered
	}
	return l.account(ctx)
}

// budgetStatus converts a budget error to a status. Clients retry on "too many requests".
func budgetStatus(err error) error {
	if errors.Is(err, budget.ErrExhausted) {
		return rpctypes.ErrGRPCRequestTooManyRequests
	}
	return toStatus(err)
}

// turn waits for a concurrency slot if the call will examine more than fewKeys keys.
func (l *limits) turn(ctx context.Context, keys int64) (leave func(), err error) {
	if keys <= fewKeys || l.exempt(ctx) {
		return func() {}, nil
	}
	l.guard.onLongWork()
	leave, err = l.scans.Enter(ctx, l.account(ctx))
	return leave, budgetStatus(err)
}

// limitedRegistrar registers gRPC services so that the requests of their unary calls are charged to
// the memory budget.
type limitedRegistrar struct {
	grpc.ServiceRegistrar
	limits *limits
}

func (r limitedRegistrar) RegisterService(desc *grpc.ServiceDesc, impl any) {
	own := *desc
	own.Methods = slices.Clone(own.Methods)
	for i, m := range own.Methods {
		full := "/" + own.ServiceName + "/" + m.MethodName
		row := r.limits.guard.methods[full]
		own.Methods[i].Handler = r.limits.chargeRequest(m.Handler, row != nil && row.Access == access.Mounted, access.Waits(full))
	}
	r.ServiceRegistrar.RegisterService(&own, impl)
}

// chargeRequest keeps a large request charged to the memory budget until its handler returns. The
// exception is a call to a mounted service, such as a lock or an election, which is charged only
// while its request is read. That is because such a call may wait indefinitely, and the calls that
// it makes are charged separately.
func (l *limits) chargeRequest(serve grpc.MethodHandler, mounted, waits bool) grpc.MethodHandler {
	return func(srv any, ctx context.Context, decode func(any) error, in grpc.UnaryServerInterceptor) (any, error) {
		if l.exempt(ctx) {
			return serve(srv, ctx, decode, in)
		}
		if mounted {
			release, err := l.chargeCall(ctx, l.clientOf(ctx, !waits), waits, mountedCost)
			if err != nil {
				return nil, err
			}
			defer release()
		}
		r, _ := l.requests.Get().(*unaryRequest)
		if r == nil {
			r = &unaryRequest{limits: l}
			r.decode = r.receive
		}
		r.ctx, r.mounted = ctx, mounted
		reply, err := serve(srv, ctx, r.decode, in)
		l.large.release(ctx)
		if err == nil && grpcbudget.Sampled() {
			return countUnread(ctx, reply)
		}
		return reply, err
	}
}

// countUnread encodes a reply and counts it as unread by the client until the transport has written
// it. It is called only for a random sample of replies; see grpcbudget.Sampled.
func countUnread(ctx context.Context, reply any) (any, error) {
	bufs, err := marshal(reply)
	if err != nil {
		return nil, err
	}
	return &encoded{bufs: grpcbudget.CountUnread(ctx, bufs)}, nil
}

// unaryRequest reads the request of one call. It is pooled so that a small call allocates nothing.
type unaryRequest struct {
	limits  *limits
	decode  func(any) error // the receive method, bound once to avoid an allocation
	ctx     context.Context
	mounted bool
}

// receive decodes the request. It returns r to the pool now, while r is still in the CPU cache,
// instead of after the call has finished.
func (r *unaryRequest) receive(m any) error {
	l, ctx, mounted := r.limits, r.ctx, r.mounted
	r.ctx = nil
	l.requests.Put(r)
	hold, err := l.receiver.Receive(ctx, m, true)
	if mounted {
		hold.Close()
	} else if hold != nil {
		l.large.keep(ctx, hold)
	}
	return err
}

// largeRequests keeps large requests charged to the memory budget until their calls return.
type largeRequests struct {
	count atomic.Int32
	holds sync.Map // *budget.Hold by the call's context
}

func (l *largeRequests) keep(ctx context.Context, hold *budget.Hold) {
	l.count.Add(1)
	l.holds.Store(ctx, hold)
}

func (l *largeRequests) release(ctx context.Context) {
	if l.count.Load() == 0 {
		return
	}
	if hold, ok := l.holds.LoadAndDelete(ctx); ok {
		hold.(*budget.Hold).Close()
		l.count.Add(-1)
	}
}

// unary is an interceptor that charges the replies of generated gRPC services to the memory budget.
// The size of such a reply is known only after the handler has returned.
func (l *limits) unary(ctx context.Context, req any, info *grpc.UnaryServerInfo, handler grpc.UnaryHandler) (any, error) {
	a := new(l.newReservation(ctx))
	defer a.close()
	if info.FullMethod == leaderMethod {
		leave, err := l.electionTurn(ctx, req)
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	list := isList(info.FullMethod)
	if list {
		ctx = context.WithValue(ctx, listKey{}, a)
	}
	reply, err := handler(ctx, req)
	size := int(messageSize(reply))
	if err != nil || size <= grpcbudget.Tiny {
		return reply, err
	}
	if list && a.leave == nil && size > budget.Small {
		// Discard this large reply so that it uses no memory during the wait for a concurrency
		// slot. Build it again after the wait.
		if err := a.takeTurn(math.MaxInt64); err != nil {
			return nil, err
		}
		if reply, err = handler(ctx, req); err != nil {
			return nil, err
		}
	}
	bufs, err := marshal(reply)
	if err != nil {
		return nil, err
	}
	return a.finish(&encoded{bufs: bufs}), nil //nolint:contextcheck // the reservation holds ctx
}

// isList reports whether a method is read-only and may have a large reply.
func isList(full string) bool {
	switch full {
	case pb.Lease_LeaseTimeToLive_FullMethodName, pb.Lease_LeaseLeases_FullMethodName, pb.Cluster_MemberList_FullMethodName,
		pb.Auth_UserGet_FullMethodName, pb.Auth_UserList_FullMethodName, pb.Auth_RoleGet_FullMethodName, pb.Auth_RoleList_FullMethodName,
		musterpb.Quota_QuotaList_FullMethodName:
		return true
	}
	return false
}

type listKey struct{}

// takeListTurn waits for a concurrency slot if a list method (see isList) is about to build a long
// list. The slot is released when the reply has been charged.
func takeListTurn(ctx context.Context, items int64) error {
	if a, ok := ctx.Value(listKey{}).(*reservation); ok {
		return a.takeTurn(items)
	}
	return nil
}

// marshal is like codec.Marshal, but avoids pooled buffers, which may be thirty times as large as
// the message.
func marshal(message any) (bufs mem.BufferSlice, err error) {
	if m, ok := message.(proto.Message); ok {
		var b []byte
		b, err = proto.Marshal(m)
		bufs = mem.BufferSlice{mem.SliceBuffer(b)}
	} else {
		bufs, err = newCodec().Marshal(message)
	}
	if err != nil {
		return nil, status.Errorf(codes.Internal, "grpc: error while marshaling: %v", err)
	}
	return bufs, nil
}
