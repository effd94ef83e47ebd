package relaylimit

import (
	"context"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/limit/budget"
)

// A single large event can be sent to any number of watches at once, and use a lot of memory. Most
// watches therefore accept only small messages. To receive a large message, such a watch first
// reserves memory, and then opens a new stream for that message.

const (
	unlimitedWatches = 4
	// grantTimeout is how long memory stays reserved for a message that does not arrive.
	grantTimeout = 5 * time.Second
	grantUsed    = "the watch has received its large message"
)

type smallOnly struct{}

// SmallOnly returns a context for a stream that fails at its first large message. See [Rejected].
func SmallOnly(ctx context.Context) context.Context {
	return context.WithValue(ctx, callKey{}, smallOnly{})
}

// grant is the reservation for one large message of a watch.
type grant struct {
	limit int
	hold  *budget.Hold
}

// resume is the callback for clientinfo.WithResume. If err is due to a large message, it reserves
// memory and returns the context for a stream that can receive that message.
func (c *client) resume(ctx context.Context, err error) context.Context {
	size := rejectedSize(err)
	switch {
	case ctx.Value(callKey{}) != nil:
		return nil
	case strings.Contains(err.Error(), grantUsed):
		return ctx
	case size == 0:
		return nil
	}
	g := grant{withSlack(size), c.budget.Open(c.account, nil)}
	for g.hold.Acquire(ctx, replyCopies*g.limit) != nil {
		if ctx.Err() != nil {
			return ctx
		}
	}
	time.AfterFunc(grantTimeout, g.hold.Close)
	return context.WithValue(ctx, callKey{}, g)
}

func (l *limiter) interceptStream(ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if method != pb.Watch_Watch_FullMethodName {
		return open(ctx, desc, cc, method, opts...)
	}
	switch call := ctx.Value(callKey{}).(type) {
	case smallOnly:
		opts = withLimit(opts, small)
	case grant:
		context.AfterFunc(ctx, call.hold.Close)
		s, err := open(ctx, desc, cc, method, withLimit(opts, call.limit)...)
		if err != nil {
			return nil, err
		}
		return &grantedStream{ClientStream: s, hold: call.hold}, nil
	case nil:
		if clientOf(ctx) == nil {
			break
		}
		if l.watches.Add(1) <= unlimitedWatches {
			context.AfterFunc(ctx, func() { l.watches.Add(-1) })
			break
		}
		l.watches.Add(-1)
		opts = withLimit(opts, small)
	}
	return open(ctx, desc, cc, method, opts...)
}

// grantedStream is a watch stream that is opened to receive one large message. It ends after that
// message.
type grantedStream struct {
	grpc.ClientStream
	hold        *budget.Hold
	large, used bool
}

func (s *grantedStream) RecvMsg(m any) error {
	if s.used {
		return status.Error(codes.ResourceExhausted, grantUsed)
	}
	err := s.ClientStream.RecvMsg(m)
	if r, ok := m.(*pb.WatchResponse); ok && err == nil {
		s.large = s.large || proto.Size(r) > small
		if s.used = s.large && !r.Fragment; s.used {
			s.hold.Close()
		}
	}
	return err
}
