package v3rpc

import (
	"context"
	"errors"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// maxWaiting bounds the total size of the stream messages that have been built and are waiting for
// a memory reservation.
const maxWaiting = 32 << 20

// limitedStream is a server stream that sends and receives within the memory budget. A
// guardedStream wraps it.
type limitedStream struct {
	grpc.ServerStream
	limits *limits
	sender *grpcbudget.Sender
	tab    *budget.Tab
	ctx    context.Context // holds this stream as a value, so that senderOf can find it
	// The context from the authentication guard; identifies the caller.
	admitted      context.Context
	singleRequest bool   // the client sends a single request
	observes      bool   // the call is Election.Observe
	leave         func() // releases the slot acquired by electionTurn
}

type limitedKey struct{}

// stream is an interceptor that wraps ss in a limitedStream and then passes it to the
// authentication guard.
func (l *limits) stream(srv any, ss grpc.ServerStream, info *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	ctx := ss.Context()
	if l.exempt(ctx) {
		return l.guard.stream(srv, ss, info, handler)
	}
	s := &limitedStream{ServerStream: ss, limits: l, singleRequest: !info.IsClientStream, observes: info.FullMethod == observeMethod}
	cost := streamCost
	if m := l.guard.methods[info.FullMethod]; m != nil && m.Access == access.Mounted {
		cost = mountedCost
	} else if info.FullMethod == pb.Lease_LeaseKeepAlive_FullMethodName {
		cost = keepAliveCost
	}
	waits := access.Waits(info.FullMethod)
	client := l.clientOf(ctx, !waits || info.FullMethod == musterpb.Presence_Hold_FullMethodName)
	tab, release, err := l.openTab(ctx, client, waits, cost, func() string {
		if s.admitted == nil {
			return l.bounded(l.accountOfRequest(ctx))
		}
		return l.bounded(l.account(s.admitted)) //nolint:contextcheck // it derives from ctx; unlike accountOfRequest, this never blocks
	})
	if err != nil {
		// Pass the error through the guard, so that the metrics count the refused call.
		return l.guard.stream(srv, ss, info, func(_ any, ss grpc.ServerStream) error {
			if refused, ok := errors.AsType[waitError](err); ok && info.FullMethod == pb.Watch_Watch_FullMethodName {
				l.cancelFirstWatch(ss, refused)
			}
			return err
		})
	}
	s.tab = tab
	defer release()
	grpcbudget.DisableCompression(ctx)
	s.ctx = context.WithValue(ctx, limitedKey{}, s)
	s.sender = grpcbudget.NewSender(ctx, l.budget, func() string { return l.account(s.admitted) })
	defer s.sender.Close()
	defer s.endTurn()
	return l.guard.stream(srv, s, info, handler)
}

// admitted is an interceptor that runs after the authentication guard has accepted a stream. It
// saves the resulting context, which identifies the caller, in the limitedStream.
func (*limits) admitted(srv any, ss grpc.ServerStream, _ *grpc.StreamServerInfo, handler grpc.StreamHandler) error {
	if s, ok := ss.Context().Value(limitedKey{}).(*limitedStream); ok {
		s.admitted = ss.Context()
	}
	return handler(srv, ss)
}

// senderOf returns the sender of a stream, or nil if the memory budget does not apply to the
// stream.
func senderOf(ctx context.Context) *grpcbudget.Sender {
	if s, ok := ctx.Value(limitedKey{}).(*limitedStream); ok {
		return s.sender
	}
	return nil
}

// reserveForStream reserves n bytes, waiting if necessary. The stream holds them until it ends.
func reserveForStream(ctx context.Context, n int) error {
	if sender := senderOf(ctx); sender != nil {
		return budgetStatus(sender.Reserve(ctx, n))
	}
	return nil
}

func (s *limitedStream) Context() context.Context { return s.ctx }

func (s *limitedStream) RecvMsg(m any) error {
	hold, err := s.limits.receiver.Receive(s.ctx, m, s.singleRequest)
	hold.Close()
	if err == nil && s.observes {
		s.leave, err = s.limits.electionTurn(s.admitted, m)
	}
	return err
}

func (s *limitedStream) endTurn() {
	if s.leave != nil {
		s.leave()
	}
}

// SendMsg sends m, after waiting until the client has read most of the earlier messages.
func (s *limitedStream) SendMsg(m any) error {
	if err := s.sender.Wait(s.admitted); err != nil {
		return err
	}
	switch m := m.(type) {
	case *watchMessage:
		m.bufs = s.sender.TrackShared(m.bufs, m.shared)
		return s.ServerStream.SendMsg(m)
	case *encoded:
		m.bufs = s.sender.Track(m.bufs)
		return s.ServerStream.SendMsg(m)
	}
	defer s.endTurn()
	if size := int(messageSize(m)); size > budget.Small && !s.sender.Reserved() {
		if err := s.reserveBuilt(size); err != nil {
			return err
		}
		defer s.sender.Release()
	}
	bufs, err := marshal(m)
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(&encoded{bufs: s.sender.Track(bufs)})
}

// reserveBuilt reserves memory for a message that the handler has already built.
func (s *limitedStream) reserveBuilt(size int) error {
	defer s.limits.waiting.Add(-int64(size))
	if s.limits.waiting.Add(int64(size)) > maxWaiting {
		// Too many bytes are waiting already. Proceed only if memory is available immediately,
		// which is the case for an account that is below its share of the budget.
		ctx, cancel := context.WithTimeout(s.admitted, time.Millisecond)
		defer cancel()
		if s.sender.Reserve(ctx, size) != nil {
			return rpctypes.ErrGRPCRequestTooManyRequests
		}
		return nil
	}
	return budgetStatus(s.sender.Reserve(s.admitted, size))
}

// pauseTime is how long a watch stream may be blocked before watchPacer pauses it.
const pauseTime = 100 * time.Millisecond

// watchPacer pulls responses from a watch stream no faster than the client reads them. It also
// implements watch.Memory for the stream.
type watchPacer struct {
	stream *watch.Stream
	sender *grpcbudget.Sender // nil if the memory budget does not apply to the stream

	// inProcess is set if the client is a handler in this process. copying is set while memory is
	// reserved for that handler's copy of the events; see reserveCopies.
	inProcess, copying bool
}

func newWatchPacer(ctx context.Context, st *watch.Stream) *watchPacer {
	p := &watchPacer{stream: st, sender: senderOf(ctx)}
	p.inProcess = p.sender != nil && p.sender.InProcess()
	if p.sender != nil {
		p.sender.AllowPauses()
		st.Memory, st.Room = p, tabOf(ctx)
	}
	return p
}

func (p *watchPacer) next(ctx context.Context) (watch.Response, error) {
	p.stream.Sent()
	if p.sender != nil && !p.sender.Ready() {
		if err := p.wait(ctx, p.sender.Wait); err != nil {
			return watch.Response{}, err
		}
	}
	p.releaseCopies()
	r, err := p.stream.Next(ctx)
	if err == nil {
		err = p.reserveCopies(ctx, &r)
	}
	return r, err
}

// Reserve waits without a time limit, because watchers are delayed rather than rejected.
func (p *watchPacer) Reserve(ctx context.Context, n int) error {
	return p.wait(ctx, func(ctx context.Context) error { return p.sender.Reserve(ctx, n) })
}

func (p *watchPacer) Release() { p.sender.Release() }

// wait calls the given function until it succeeds. If that takes longer than pauseTime, the stream
// is paused for the rest of the wait.
func (p *watchPacer) wait(ctx context.Context, try func(context.Context) error) error {
	brief, cancel := context.WithTimeout(ctx, pauseTime)
	defer cancel()
	if try(brief) == nil {
		return nil
	}
	p.stream.Pause()
	defer p.stream.Resume()
	for {
		if err := try(ctx); !errors.Is(err, budget.ErrExhausted) {
			return err
		}
	}
}
