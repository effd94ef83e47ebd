package hub

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

const (
	// startWait is how long a new stream waits for a member that is loading its catalog.
	startWait = 2 * time.Second
	// topicCost is the estimated memory of a subscription and its topic, without the names.
	topicCost = 512
)

var (
	errStarting = status.Error(codes.Unavailable, "muster: this member is still loading the registry")
	errStopped  = status.Error(codes.Unavailable, "muster: this member is stopping")
	errSlow     = status.Error(codes.Unavailable, "muster: the client reads the registry's changes too slowly: reopen the stream")
	errAccess   = status.Error(codes.Unavailable, "muster: the caller's permissions for the registry have changed: reopen the stream")
	errVersion  = status.Errorf(codes.Unimplemented, "muster: this member supports only version %d of the Follow stream", follow.Version)
	errRequest  = status.Error(codes.InvalidArgument, "muster: malformed request on a Follow stream")
	errTooLarge = status.Errorf(codes.InvalidArgument, "muster: a request on a Follow stream has more than %d bytes: split it", follow.MaxRequestBytes)
	errTopics   = status.Errorf(codes.ResourceExhausted, "muster: a Follow stream may have at most %d topics: follow the whole registry instead", follow.MaxTopics)
	errMemory   = status.Error(codes.ResourceExhausted, "muster: this member has no memory for more of this user's topics: follow fewer, or use another member")
)

// A follower is the member's end of a stream.
type follower struct {
	hub  *Hub
	conn musterpb.Registry_FollowServer
	ctx  context.Context
	end  context.CancelCauseFunc // ends the stream with a status; does not block
	tab  *budget.Tab

	sender       sync.WaitGroup
	blockedSince atomic.Pointer[time.Time] // when the message that is being sent was ready
	// Only the goroutine that is sending uses these.
	frame   frame
	message wrapperspb.BytesValue

	// The fields below are guarded by hub.mu.
	group   int
	closed  bool
	access  *access     // nil until the first round
	checked follow.Auth // the epoch in which access was last checked

	subs    map[follow.Topic]*subscription
	pending []*subscription // not answered yet, oldest first; may include ended subscriptions
	changed []*subscription // answered, and behind their topics; likewise

	sending, again bool // a goroutine is sending; it must look for more when it is done
	queued         bool // listed in Hub.wakeQueue
	enlisted       bool // listed in Hub.enlisted, at the index place
	place          int

	round     uint64 // the last complete round in which the follower took part
	heartbeat bool   // the next frame must confirm that the stream is current
	// Tokens move from asked to reading when a round begins, then to due when it is complete.
	asked, reading, due, sent tokens
	acked                     uint64

	// What the client was last told.
	told    follow.Auth
	cluster *follow.Cluster
	shape   int
}

// tokens holds the values for Frame.Synced and Frame.Ack.
type tokens struct {
	sync, syncRound uint64
	ack             uint64 // the number of a round
}

type subscription struct {
	follower *follower
	topic    *topic // nil until the subscription is authorized, and after it has ended
	index    int    // in topic.subs
	seq      uint64 // number of the topic's deltas that the client has been sent

	answered, changed, ended bool
	excess                   bool // beyond follow.MaxTopics

	name   follow.Topic
	digest uint64 // offered by the client
	round  uint64 // the round that must be complete before the answer
}

// A statusWriter ends a stream from outside its handler, which interrupts RecvMsg and SendMsg.
// gRPC's streams implement it. It spares each stream a second goroutine.
type statusWriter interface{ WriteStatus(*status.Status) error }

// Follow is the gRPC handler. It reads requests until the stream ends.
func (h *Hub) Follow(conn musterpb.Registry_FollowServer) error {
	ctx, end := context.WithCancelCause(conn.Context())
	defer end(nil)
	transport, ok := grpc.ServerTransportStreamFromContext(ctx).(statusWriter)
	if !ok {
		return status.Error(codes.Unimplemented, "muster: this build's gRPC library cannot serve the Follow stream")
	}
	context.AfterFunc(ctx, func() { _ = transport.WriteStatus(statusOf(ctx)) }) // fails if the stream has ended
	select {
	case <-h.running:
	case <-time.After(startWait):
		return errStarting
	case <-ctx.Done():
		return statusOf(ctx).Err()
	}
	f := &follower{hub: h, conn: conn, ctx: ctx, end: end, tab: h.member.Tab(ctx)}
	if err := f.receive(); errors.Is(err, io.EOF) && f.subs != nil {
		<-ctx.Done() // the client sends no more requests, but still reads
	} else if errors.Is(err, io.EOF) {
		end(errRequest)
	} else {
		end(err)
	}
	h.leave(f)
	f.sender.Wait()
	return statusOf(ctx).Err()
}

// statusOf returns the reason why ctx has ended.
func statusOf(ctx context.Context) *status.Status {
	cause := context.Cause(ctx)
	if s, ok := status.FromError(cause); ok {
		return s
	}
	return status.FromContextError(cause)
}

func (f *follower) receive() error {
	for {
		m, err := f.conn.Recv()
		if err != nil {
			return err
		}
		if len(m.GetValue()) > follow.MaxRequestBytes {
			return errTooLarge
		}
		r, err := follow.DecodeRequest(m.GetValue())
		switch {
		case errors.Is(err, follow.ErrVersion):
			return errVersion
		case err != nil:
			return errRequest
		}
		// Charge before locking the hub, because the first charge may look up the caller.
		for _, s := range r.Subscribe {
			if !f.tab.Take(costOf(s.Topic)) {
				return errMemory
			}
		}
		if err := f.handle(&r); err != nil {
			return err
		}
	}
}

func costOf(t follow.Topic) int { return topicCost + len(t.DC) + len(t.NS) + len(t.Name) }

func (f *follower) handle(r *follow.Request) error {
	h := f.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.stopped {
		return errStopped
	}
	if f.subs == nil {
		h.join(f)
	}
	for _, name := range r.Unsubscribe {
		f.unsubscribe(f.subs[name])
	}
	for _, s := range r.Subscribe {
		if earlier := f.subs[s.Topic]; earlier != nil {
			// Updates that are on their way may change the state that the client has offered.
			s.Digest = 0
			f.unsubscribe(earlier)
		}
		// Refusals that wait to be sent also take memory.
		if len(f.subs) >= 2*follow.MaxTopics {
			return errTopics
		}
		sub := &subscription{follower: f, name: s.Topic, digest: s.Digest, round: h.enlist(f), excess: len(f.subs) >= follow.MaxTopics}
		f.subs[s.Topic], f.pending = sub, append(f.pending, sub)
	}
	if len(f.pending) > 2*len(f.subs) {
		f.pending = slices.DeleteFunc(f.pending, func(s *subscription) bool { return s.ended })
	}
	if r.Sync > f.asked.sync {
		f.asked.sync, f.asked.syncRound = r.Sync, h.enlist(f)
	}
	f.acked = max(f.acked, min(r.Ack, f.sent.ack))
	return nil
}

// unsubscribe ends a subscription, which may be nil. The caller holds hub.mu.
func (f *follower) unsubscribe(s *subscription) {
	if s != nil {
		s.ended = true
		delete(f.subs, s.name)
		f.hub.detach(s)
		f.tab.Release(costOf(s.name))
	}
}

// join adds a follower at its first request. The caller holds h.mu.
func (h *Hub) join(f *follower) {
	f.subs, f.group = map[follow.Topic]*subscription{}, h.joined%groups
	h.joined++
	h.followers[f.group][f] = struct{}{}
	h.streams.Add(1)
	h.enlist(f)
	chanutil.Signal(h.work)
}

func (h *Hub) leave(f *follower) {
	h.mu.Lock()
	defer h.mu.Unlock()
	f.closed = true
	if f.subs == nil {
		return
	}
	for _, s := range f.subs {
		f.unsubscribe(s)
	}
	f.pending, f.changed = nil, nil
	delete(h.followers[f.group], f)
	h.dismiss(f)
	if h.streams.Add(-1) == 0 {
		chanutil.Signal(h.work)
	}
}

// dropSlow ends the stream of a client that does not keep up. The caller holds hub.mu.
func (f *follower) dropSlow() {
	if f.ctx.Err() == nil {
		f.hub.slow++
		f.end(errSlow)
	}
}
