package dispatch

import (
	"context"
	"errors"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/sdk"
)

// These limits bound the memory of the service. If a request would exceed them, the service
// declines it, and the client runs the equivalent transaction itself.
const (
	maxStreams = 2048
	maxPending = 4096     // unanswered requests across all streams
	maxUnsent  = 64 << 10 // bytes of replies on one stream
)

var (
	errMalformed = status.Error(codes.InvalidArgument, "muster: malformed request on a queue's dispatch stream")
	errOverrun   = status.Errorf(codes.InvalidArgument,
		"muster: more than %d unanswered requests on a queue's dispatch stream", maxUnanswered)
	errTooManyStreams = status.Error(codes.ResourceExhausted, "muster: too many dispatch streams; use transactions")
)

// Config connects the service to its member.
type Config struct {
	// Client returns a client that makes each call on behalf of the caller identified by the call's
	// context.
	Client func(context.Context) (*sdk.Client, error)
	// Caller returns a comparable value that identifies the caller of a stream. Streams with equal
	// values share transactions, so they must have the same permissions.
	Caller func(context.Context) any
}

// Register adds the service to r.
func Register(r grpc.ServiceRegistrar, cfg Config) {
	musterpb.RegisterQueueServer(r, &server{Config: cfg, groups: map[groupKey]*group{}})
}

type server struct {
	Config
	streams, pending atomic.Int64

	mu     sync.Mutex // guards groups and their numbers of streams
	groups map[groupKey]*group
}

type groupKey struct {
	caller any
	prefix string
}

// peer is the member's end of a stream.
type peer struct {
	server   *server
	ctx      context.Context // ends with the stream
	detached context.Context // carries the caller's identity from ctx, but is never canceled
	wake     chan struct{}

	mu       sync.Mutex
	replies  []byte // not sent yet
	answered int    // number of encoded replies in the replies field
	open     int    // requests whose replies have not been sent
	last     uint64 // the highest sequence number that was admitted
	closed   bool   // no more requests are admitted
}

type call struct {
	Request
	peer    *peer
	seq     uint64
	arrived time.Time
	item    *call // for a Wait request, the Put request that it is paired with
}

// Dispatch sends the replies of a stream until it ends.
func (s *server) Dispatch(conn musterpb.Queue_DispatchServer) error {
	ctx, cancel := context.WithCancel(conn.Context())
	defer cancel()
	p := &peer{server: s, ctx: ctx, detached: context.WithoutCancel(ctx), wake: make(chan struct{}, 1)}
	failed := make(chan error, 1)
	go func() { failed <- s.receive(p, conn) }() // receive is interrupted when Dispatch returns
	for {
		select {
		case <-ctx.Done():
			return status.Convert(conn.Context().Err()).Err()
		case err := <-failed:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case <-p.wake:
		}
		p.mu.Lock()
		b := p.replies
		p.replies, p.open, p.answered = nil, p.open-p.answered, 0
		p.mu.Unlock()
		if err := conn.Send(wrapperspb.Bytes(b)); err != nil {
			cancel()
			conn.SetTrailer(p.trailer(b))
			return err
		}
	}
}

// receive passes the requests of a stream to their group until the stream fails.
func (s *server) receive(p *peer, conn musterpb.Queue_DispatchServer) error {
	m, err := conn.Recv()
	if err != nil {
		return err
	}
	key := groupKey{s.Caller(p.ctx), string(m.GetValue())}
	if len(key.prefix) > maxName || !strings.HasSuffix(key.prefix, "/") {
		return errMalformed
	}
	store, err := s.Client(p.ctx)
	if err != nil {
		return err
	}
	// Check that the caller may read the queue before counting the stream against maxStreams.
	if _, err := store.Get(p.ctx, key.prefix+"ready/", sdk.WithPrefix(), sdk.WithCountOnly()); err != nil {
		if known, ok := errors.AsType[*sdk.Error](err); ok {
			return known.GRPCStatus().Err()
		}
		return err
	}
	defer s.streams.Add(-1)
	if s.streams.Add(1) > maxStreams {
		return errTooManyStreams
	}
	g := s.join(key, store)
	defer s.leave(key, g)
	// Wake the sender. It sends an empty message, which tells the client that the stream was
	// accepted.
	chanutil.Signal(p.wake)
	for {
		if m, err = conn.Recv(); err != nil {
			return err
		}
		for b, now := m.GetValue(), time.Now(); len(b) > 0; {
			c, ok := &call{peer: p, arrived: now}, false
			if c.seq, c.Request, b, ok = nextRequest(b); !ok {
				return errMalformed
			}
			if err := p.admit(c.seq); err != nil {
				return err
			}
			if s.pending.Add(1) > maxPending {
				c.answer(declined, Result{})
			} else {
				g.add(c)
			}
		}
	}
}

// join adds a stream to the group for key and returns the group. It starts the group if necessary.
func (s *server) join(key groupKey, store *sdk.Client) *group {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[key]
	if g == nil {
		g = newGroup(store, key.prefix)
		s.groups[key] = g
		go g.run()
	}
	g.streams++
	return g
}

// leave removes a stream from the group, and stops the group if no streams remain.
func (s *server) leave(key groupKey, g *group) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if g.streams--; g.streams == 0 {
		delete(s.groups, key)
		close(g.stop)
	}
}

// admit counts a request as unanswered. It returns an error instead if the stream is closed or
// already has the maximum number of unanswered requests.
func (p *peer) admit(seq uint64) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case p.closed:
		return io.EOF
	case p.open == maxUnanswered:
		return errOverrun
	}
	p.open, p.last = p.open+1, max(p.last, seq)
	return nil
}

// unreachable reports whether the stream has ended or its client does not read its replies.
func (p *peer) unreachable() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.replies) > maxUnsent || p.ctx.Err() != nil
}

// answer queues the reply to c. It never waits for the client.
func (c *call) answer(o outcome, r Result) {
	p := c.peer
	p.server.pending.Add(-1)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.replies = appendReply(p.replies, reply{c.seq, o, r})
	if p.answered++; p.answered == 1 {
		chanutil.Signal(p.wake)
	}
}
