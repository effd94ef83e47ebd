package etcdproxy

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	relaymark "github.com/musterhq/muster/internal/protocol/relayed"
)

// clusterTimeout is how long a call waits for a leader election to end, and how long a stream waits
// for a member to become reachable.
const clusterTimeout = 2 * time.Second

var bidiStream = &grpc.StreamDesc{ServerStreams: true, ClientStreams: true}

// handle serves every gRPC call.
func (p *Proxy) handle(_ any, s grpc.ServerStream) error {
	c := p.callerOf(s.Context())
	if c.refusal != nil {
		return c.refusal
	}
	method, _ := grpc.Method(s.Context())
	c.call = p.newCall(s, p.shapes[method] == access.Unary)
	defer c.call.close()
	s = c.call
	// A health check is public, except on the socket, where its success tells a client to stay.
	isHealth := strings.HasPrefix(method, "/grpc.health.v1.Health/")
	if c.withoutAuth != nil && (!isHealth || errors.Is(c.withoutAuth, ErrSocketClosed)) {
		if err := p.admitCall(s.Context(), method, c.withoutAuth); err != nil {
			return err
		}
	}
	if isHealth {
		p.nameNode(s, c)
		return p.serveHealth(s, method)
	}
	if access.Waits(method) {
		release, ok := grpcbudget.HoldStream(s.Context(), grpcbudget.WaitingStreams(maxStreams))
		if !ok {
			return p.refuseStream(c.call, method)
		}
		defer release()
	}
	if c.history == "" {
		return c.translateError(p.dispatch(s.Context(), s, c))
	}
	err := p.dispatchInHistory(s, c)
	mayWrite := c.call.unary && method != pb.KV_Range_FullMethodName ||
		method == musterpb.Sequence_Append_FullMethodName
	if mayWrite && c.needsLeader && errors.Is(err, errNoResponse) {
		// The call failed during the check of the history ID, or its stream could not be opened. The
		// request was therefore not executed.
		return rpctypes.ErrGRPCNoLeader
	}
	return c.translateError(err)
}

func (p *Proxy) dispatch(ctx context.Context, s grpc.ServerStream, c caller) error {
	method, _ := grpc.Method(ctx)
	switch method {
	case pb.Watch_Watch_FullMethodName:
		c.call.sender.AllowPauses()
		return p.serveWatch(ctx, s, c)
	case pb.Lease_LeaseKeepAlive_FullMethodName:
		return p.serveKeepAlive(ctx, s, c)
	case musterpb.Queue_Dispatch_FullMethodName:
		return p.relayQueue(ctx, s, c)
	case musterpb.Sequence_Append_FullMethodName:
		return p.relayAppends(ctx, s, c)
	case musterpb.Presence_Hold_FullMethodName:
		return p.relayPresence(ctx, s, c)
	case pb.KV_Range_FullMethodName:
		return serveUnary(s, func(r *pb.RangeRequest) (any, error) { return p.read(ctx, c, r) })
	case pb.Auth_Authenticate_FullMethodName:
		return serveUnary(s, func(r *pb.AuthenticateRequest) (any, error) { return p.authenticate(ctx, c, r) })
	case pb.Cluster_MemberList_FullMethodName:
		return serveUnary(s, func(r *pb.MemberListRequest) (any, error) { return p.listMembers(ctx, c, r) })
	}
	switch p.shapes[method] {
	case access.Unary:
		return serveUnary(s, func(r *raw) (any, error) { return p.forward(ctx, c, method, r) })
	case access.ServerStream:
		// A backup must choose its member, because each member's log starts at another entry.
		if method != musterpb.Backup_Log_FullMethodName && method != musterpb.Backup_Base_FullMethodName {
			return p.forwardStream(ctx, s, c, method)
		}
	}
	return status.Errorf(codes.Unimplemented, "muster: the agent does not serve %s", method)
}

// serveHealth serves the proxy's own gRPC health service. A service registered in the usual way
// would read its requests outside the budget.
func (p *Proxy) serveHealth(s grpc.ServerStream, method string) error {
	switch method {
	case healthpb.Health_Check_FullMethodName:
		return serveUnary(s, func(r *healthpb.HealthCheckRequest) (any, error) { return p.health.Check(s.Context(), r) })
	case healthpb.Health_List_FullMethodName:
		return serveUnary(s, func(r *healthpb.HealthListRequest) (any, error) { return p.health.List(s.Context(), r) })
	case healthpb.Health_Watch_FullMethodName:
		r := new(healthpb.HealthCheckRequest)
		if err := s.RecvMsg(r); err != nil {
			return err
		}
		return p.health.Watch(r, &grpc.GenericServerStream[healthpb.HealthCheckRequest, healthpb.HealthCheckResponse]{ServerStream: s})
	}
	return status.Errorf(codes.Unimplemented, "muster: the agent does not serve %s", method)
}

func serveUnary[Request any](s grpc.ServerStream, serve func(*Request) (any, error)) error {
	request := new(Request)
	if err := s.RecvMsg(request); err != nil {
		return err
	}
	reply, err := serve(request)
	if err != nil {
		return err
	}
	return s.SendMsg(reply)
}

// forward makes a unary call to the cluster and leaves the reply encoded.
func (p *Proxy) forward(ctx context.Context, c caller, method string, request any) (*relayed, error) {
	reply := new(relayed)
	err := p.invokeWithBudget(ctx, c, method, request, reply)
	if p.local != nil {
		p.local.observe(c, method, reply.head(), err)
	}
	return reply, err
}

func (p *Proxy) invoke(ctx context.Context, c caller, method string, request, reply any) error {
	p.forwarded.Inc()
	ctx = c.outgoing(ctx)
	isTransient := func(err error) bool { return isNoLeader(err) || relaymark.RacedWithChange(c.token, err) }
	return c.retry(ctx, isTransient, func() error { return p.cluster.Invoke(ctx, method, request, reply, withCodec) })
}

// isNoLeader reports whether a call failed for lack of a leader. Members return that error before
// executing a call, so even a write may be retried.
func isNoLeader(err error) bool { return errors.Is(err, rpctypes.ErrGRPCNoLeader) }

func isUnavailable(err error) bool {
	return status.Code(err) == codes.Unavailable || errors.Is(err, rpctypes.ErrGRPCNotSupportedForLearner)
}

// retry calls the function try until it succeeds or fails with an error that is not transient. It
// gives up if the next attempt would start after clusterTimeout.
func (c caller) retry(ctx context.Context, isTransient func(error) bool, try func() error) error {
	start := time.Now()
	backoff := retry.Backoff{First: 25 * time.Millisecond, Max: clusterTimeout / 4}
	for {
		err, wait := try(), backoff.Next()
		if err == nil || !isTransient(err) || c.needsLeader && isNoLeader(err) || time.Since(start)+wait > clusterTimeout || !retry.Sleep(ctx, wait) {
			return err
		}
	}
}

// streamCosts holds the memory cost of each method that streams bulk data. The cost is the number
// of bytes needed for one reply and for reading ahead.
var streamCosts = map[string]int{pb.KV_RangeStream_FullMethodName: 2 << 20, pb.Maintenance_Snapshot_FullMethodName: 512 << 10}

// forwardStream forwards a call that has one request and any number of replies.
func (p *Proxy) forwardStream(ctx context.Context, s grpc.ServerStream, c caller, method string) error {
	var m raw
	if err := s.RecvMsg(&m); err != nil {
		return err
	}
	if cost := streamCosts[method]; cost > 0 {
		if err := c.call.reserve(ctx, cost); err != nil {
			return err
		}
	}
	if method == observeMethod {
		if err := p.reserveForObserver(ctx, c, &m); err != nil {
			return err
		}
	}
	up, err := p.cluster.NewStream(c.outgoing(ctx), &grpc.StreamDesc{ServerStreams: true}, method, withCodec)
	if err != nil {
		return err
	}
	_ = up.SendMsg(&m) // RecvMsg reports a failure
	for {
		if err := c.call.wait(); err != nil { //nolint:contextcheck // the wait ends with the client's stream
			return err
		}
		if err := up.RecvMsg(&m); errors.Is(err, io.EOF) {
			return nil
		} else if err != nil {
			return err
		}
		if err := s.SendMsg(&m); err != nil {
			return err
		}
		if method == observeMethod {
			c.call.sender.Release()
		}
	}
}

func (p *Proxy) authenticate(ctx context.Context, c caller, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	return p.cfg.Callers.Authenticate(ctx, r.Name, r.Password, func(ctx context.Context) (*pb.AuthenticateResponse, error) {
		reply := new(pb.AuthenticateResponse)
		return reply, p.invoke(ctx, c, pb.Auth_Authenticate_FullMethodName, r, reply)
	})
}

// streamContext returns a context that is also canceled when the proxy closes. Its cause is the
// error to return to the client.
func (p *Proxy) streamContext(ctx context.Context) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(p.ctx, func() { cancel(errStopping) })
	return ctx, func(cause error) {
		stop()
		cancel(cause)
	}
}

// sharedStreamError converts the error that ended a shared upstream stream into the error for its
// clients. They must not see a clean end of the stream, or a cancellation that they did not cause.
func sharedStreamError(err error) error {
	if errors.Is(err, io.EOF) || status.Code(err) == codes.Canceled {
		return errNoResponse
	}
	return err
}
