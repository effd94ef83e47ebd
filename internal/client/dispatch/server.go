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
	errMalformed = status.Error(codes.InvalidArgument, "muster: malformed request on a dispatch stream")
	errOverrun   = status.Errorf(codes.InvalidArgument,
		"muster: more than %d unanswered requests on a dispatch stream", maxUnanswered)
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
	// Topic returns a new publisher for a topic. If Topic is nil, only queues are served.
	Topic func(*sdk.Client, TopicSpec) Publisher
}

// Register adds the services to r.
func Register(r grpc.ServiceRegistrar, cfg Config) {
	musterpb.RegisterQueueServer(r, queueService{newServer(cfg)})
	if cfg.Topic != nil {
		musterpb.RegisterPublisherServer(r, topicService{newServer(cfg)})
	}
}

type serverStream = grpc.BidiStreamingServer[wrapperspb.BytesValue, wrapperspb.BytesValue]

// server serves the streams of one service.
type server struct {
	Config
	streams, pending atomic.Int64

	mu        sync.Mutex // guards the fields below, and the groups' numbers of streams
	groups    map[groupKey]*sharedExecutor
	perPrefix map[string]int // the number of streams in all groups with a prefix
}

func newServer(cfg Config) *server {
	return &server{Config: cfg, groups: map[groupKey]*sharedExecutor{}, perPrefix: map[string]int{}}
}

// A groupKey identifies the streams that share transactions.
type groupKey struct {
	caller   any
	greeting string
}

// An executor answers the calls of the streams with one groupKey.
type executor interface {
	add(*call)
	close()
}

type sharedExecutor struct {
	executor
	prefix  string
	streams int
}

// A target is the queue or topic that a stream's first message names.
type target struct {
	prefix  string
	isTopic bool
	probe   sdk.Op // a read that the caller must be allowed to make
	start   func(*sdk.Client) executor
}

// queueService serves the streams of queues.
type queueService struct{ *server }

// Dispatch serves a queue's stream until it ends.
func (s queueService) Dispatch(conn musterpb.Queue_DispatchServer) error {
	return s.serve(conn, func(greeting []byte) (target, bool) {
		prefix := string(greeting)
		return target{
			prefix: prefix, probe: sdk.OpGet(prefix+"ready/", sdk.WithPrefix(), sdk.WithCountOnly()),
			start: func(store *sdk.Client) executor { return startGroup(store, prefix) },
		}, true
	})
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

// serve sends the replies of a stream until it ends. The function parse decodes its first message.
func (s *server) serve(conn serverStream, parse func([]byte) (target, bool)) error {
	ctx, cancel := context.WithCancel(conn.Context())
	defer cancel()
	p := &peer{server: s, ctx: ctx, detached: context.WithoutCancel(ctx), wake: make(chan struct{}, 1)}
	failed := make(chan error, 1)
	go func() { failed <- s.receive(p, conn, parse) }() // receive is interrupted when serve returns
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
func (s *server) receive(p *peer, conn serverStream, parse func([]byte) (target, bool)) error {
	m, err := conn.Recv()
	if err != nil {
		return err
	}
	to, ok := parse(m.GetValue())
	if !ok || len(to.prefix) > maxName || !strings.HasSuffix(to.prefix, "/") {
		return errMalformed
	}
	key := groupKey{s.Caller(p.ctx), string(m.GetValue())}
	store, err := s.Client(p.ctx)
	if err != nil {
		return err
	}
	// Check that the caller may read the target before counting the stream against maxStreams.
	if _, err := store.Txn(p.ctx, sdk.Txn{Then: []sdk.Op{to.probe}}); err != nil {
		if known, ok := errors.AsType[*sdk.Error](err); ok {
			return known.GRPCStatus().Err()
		}
		return err
	}
	defer s.streams.Add(-1)
	if s.streams.Add(1) > maxStreams {
		return errTooManyStreams
	}
	g := s.join(key, to.prefix, func() executor { return to.start(store) })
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
			if c.seq, c.Request, b, ok = nextRequest(b); !ok || (c.Kind == Publish) != to.isTopic {
				return errMalformed
			}
			if err := p.admit(c.seq); err != nil {
				return err
			}
			if s.pending.Add(1) > maxPending || (to.isTopic && !s.dominates(g)) {
				c.answer(declined, Result{})
			} else {
				g.add(c)
			}
		}
	}
}

// join adds a stream to the group for key and returns the group. It starts the group if necessary.
func (s *server) join(key groupKey, prefix string, start func() executor) *sharedExecutor {
	s.mu.Lock()
	defer s.mu.Unlock()
	g := s.groups[key]
	if g == nil {
		g = &sharedExecutor{executor: start(), prefix: prefix}
		s.groups[key] = g
	}
	g.streams++
	s.perPrefix[prefix]++
	return g
}

// leave removes a stream from the group, and stops the group if no streams remain.
func (s *server) leave(key groupKey, g *sharedExecutor) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.perPrefix[g.prefix]--; s.perPrefix[g.prefix] == 0 {
		delete(s.perPrefix, g.prefix)
	}
	if g.streams--; g.streams == 0 {
		delete(s.groups, key)
		g.close()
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
