package v3rpc

import (
	"context"
	"errors"
	"math"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

var (
	errNoSequences = status.Errorf(codes.Unimplemented,
		"muster: appending to a sequence needs feature level %d", machine.AppendSince)
	// errReplyLost replaces the reason why a reply was not sent, which could deny the execution.
	errReplyLost = status.Error(codes.Unavailable, "muster: the stream ended before its reply was read")
)

// sequenceServer serves musterpb.Sequence.
type sequenceServer struct {
	musterpb.SequenceServer // Append is served by serveAppends
	*member
	limits *limits
}

// register registers the service, with a handler for Append that decodes requests in place.
func (s *sequenceServer) register(r grpc.ServiceRegistrar) {
	desc := musterpb.Sequence_ServiceDesc
	stream := desc.Streams[0]
	stream.Handler = func(_ any, ss grpc.ServerStream) error { return s.serveAppends(ss.(*guardedStream)) }
	desc.Streams = []grpc.StreamDesc{stream}
	r.RegisterService(&desc, s)
}

// serveAppends treats each request of a stream like a unary call. It works on the stream below the
// guard: a request is admitted once, and is then answered even if the member is stopping, or the
// caller's credentials have changed.
func (s *sequenceServer) serveAppends(stream *guardedStream) error {
	g, m := stream.guard, stream.method
	var r appendRequest
	defer r.release()
	return s.limits.receiver.ServeEach(stream.Context(), &r, func() error {
		defer r.release()
		start := time.Now()
		m.received.Inc()
		ctx, err := readmit(stream)
		var reply any
		if err == nil {
			reply, err = s.answer(ctx, &r)
		}
		if g.metered(m) {
			key, c := requestCost(&r)
			c.BytesOut = messageSize(reply)
			g.count(ctx, key, c)
		}
		g.noteOutcome(ctx, m, start, time.Since(start), err)

		if err == nil && stream.ServerStream.SendMsg(reply) != nil {
			return errReplyLost
		}
		return err
	})
}

// readmit checks one request of a stream as if it were a new call with the stream's metadata. It
// returns a context that carries the caller, and that only the client can end.
func readmit(stream *guardedStream) (context.Context, error) {
	g, ctx := stream.guard, stream.ServerStream.Context()
	if _, err := g.checkServable(ctx, stream.method); err != nil {
		return ctx, err
	}
	ctx, err := g.authorize(ctx, stream.method)
	if err != nil {
		return ctx, err
	}

	from, _ := originOf(ctx)
	from.noteUser(ctx)
	// The metadata from a LongLivedContext is valid only while its user is unchanged.
	if access.From(ctx).Revision == math.MaxUint64 {
		if _, err := stream.auth.check(g.node.View().Auth); err != nil {
			return ctx, rpctypes.ErrGRPCUserEmpty
		}
	}
	return ctx, nil
}

func (s *sequenceServer) answer(ctx context.Context, r *appendRequest) (any, error) {
	view := s.node.View()
	if view.Level < machine.AppendSince {
		return nil, errNoSequences
	}
	if err := r.check(view.Settings); err != nil {
		return nil, err
	}
	if r.values == 0 {
		position, err := positionOf(ctx, view, r.prefix)
		return &musterpb.AppendResponse{Position: position}, err
	}

	res, err := s.submit(ctx, machine.Append, r.body, access.From(ctx))
	if err != nil {
		return nil, toStatus(err)
	}
	reply := new(encoded)
	reply.first[0] = mem.SliceBuffer(res.Body)
	reply.bufs = reply.first[:]
	return reply, nil
}

func positionOf(ctx context.Context, view *machine.View, prefix []byte) (*musterpb.SequencePosition, error) {
	if view.HasAlarm(pb.AlarmType_CORRUPT) {
		return nil, rpctypes.ErrGRPCCorrupt
	}
	p, err := permit(ctx, view)
	if err != nil {
		return nil, err
	}
	position, err := machine.SequencePosition(view, p, prefix)
	return position, toStatus(err)
}

// Resolve writes the fence, and then searches the member's view for the request's keys. It searches
// even if the fence is refused, and returns that refusal only if the outcome remains unknown.
func (s *sequenceServer) Resolve(ctx context.Context, r *musterpb.ResolveRequest) (*musterpb.ResolveResponse, error) {
	if s.node.View().Level < machine.AppendSince { // this member may lag behind the one that got the request
		if err := s.node.ReadBarrier(ctx); err != nil {
			return nil, toStatus(err)
		}
		if s.node.View().Level < machine.AppendSince {
			return nil, errNoSequences
		}
	}
	since := &musterpb.SequencePosition{
		Revision: r.Since.GetRevision(), Created: r.Since.GetCreated(), Last: r.Since.GetLast(),
	}
	fence := &musterpb.AppendRequest{Prefix: r.Prefix, Since: since, Fence: true}
	_, refusal := s.submitMessage(ctx, machine.Append, fence)
	switch status.Code(refusal) {
	case codes.OK:
	case codes.PermissionDenied, codes.FailedPrecondition, codes.ResourceExhausted:
		if errors.Is(refusal, rpctypes.ErrGRPCRequestTooManyRequests) {
			return nil, refusal // the client tries again
		}
		if err := s.node.ReadBarrier(ctx); err != nil { // the fence may not have been proposed
			return nil, toStatus(err)
		}
	default:
		return nil, refusal
	}

	// The search examines at most the changes since the client's position.
	leave, err := s.limits.turn(ctx, s.node.View().KV.Rev()-since.Revision)
	if err != nil {
		return nil, err
	}
	defer leave()
	view := s.node.View()
	p, err := permit(ctx, view)
	if err != nil {
		return nil, err
	}
	found, err := machine.FindAppend(view, p, r)
	if errors.Is(err, machine.ErrMalformed) {
		return nil, status.Error(codes.InvalidArgument, "muster: "+err.Error())
	}
	if refusal != nil && found.GetOutcome() == musterpb.ResolveResponse_UNKNOWN {
		return nil, refusal
	}
	return found, toStatus(err)
}
