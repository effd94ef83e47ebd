package grpcbudget

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/limit/budget"
)

const (
	// messageOverhead is the approximate memory that the transport uses for a queued message in
	// addition to its bytes.
	messageOverhead = 256
	// Small messages are tracked in batches, not one by one. batchCost is the total cost of one
	// such batch. A message's cost is its size plus messageOverhead.
	batchCost = 8 << 10
	// queueCost is the total cost of queued messages at which a stream must wait before it sends
	// more.
	queueCost = 24 << 10
	// progressStep is the granularity, in bytes, with which a client's progress through a large
	// message is measured.
	progressStep = 64 << 10
	// sharedTimeout applies to memory that a stream shares with other streams, which normally bear
	// the charge for it. If the stream's client makes no progress for this long, the stream is
	// charged for that memory too.
	sharedTimeout = 5 * time.Second
)

// Sender charges the outgoing messages of one call to a memory budget. It is safe for concurrent
// use.
//
// The call's stream is reset in two cases:
//
//   - The budget reclaims the charged bytes.
//   - Bytes are charged, and the client reads nothing for budget.StallTime.
type Sender struct {
	ctx     context.Context
	budget  *budget.Budget
	account func() string
	full    atomic.Bool // whether the cost field has reached queueCost; written under mu

	mu       sync.Mutex   // guards the fields below
	hold     *budget.Hold // nil until something is charged
	conn     *conn        // set when the hold field is set, but may remain nil
	reserved int
	queued   int // total size of the large messages that are queued in the transport
	shared   int // queued bytes that are charged to other streams
	charged  int // max(reserved, withCopies(queued-shared))
	batch    int // total cost of the small messages that are not tracked yet (see batchCost)
	cost     int // total cost of the tracked messages that the transport has not freed yet
	progress time.Time
	deadline *time.Timer
	// closed when the cost field falls below queueCost; nil unless a caller is waiting
	written       chan struct{}
	pausesAllowed bool
	dropped       bool
}

// NewSender returns a Sender for the call that ctx belongs to. The "account" function supplies the
// name of the account to charge; it is called at the first charge. The caller must call Close.
func NewSender(ctx context.Context, b *budget.Budget, account func() string) *Sender {
	return &Sender{ctx: ctx, budget: b, account: account}
}

// DisableCompression turns off compression for the messages that a call sends. With compression,
// the transport would queue a compressed copy of each message, which no Sender can track. It must
// be called before the call sends its header.
func DisableCompression(ctx context.Context) {
	if s, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream); ok && s.RecvCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // fails only if the call has ended
	}
}

// AllowPauses lets the client stop reading for any length of time. The stream of a paused client is
// reset only if the memory budget is full. The setting lasts until Close is called.
func (s *Sender) AllowPauses() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pausesAllowed = true
}

// Reserve waits until n bytes of the budget are free and reserves them. Call it before allocating
// the memory. Messages that are queued later use up the reservation before they cause a further
// charge. The reservation lasts until Release or Close.
func (s *Sender) Reserve(ctx context.Context, n int) error {
	n = s.withCopies(n)
	s.mu.Lock()
	hold := s.open()
	s.mu.Unlock()
	if err := hold.Acquire(ctx, n); err != nil {
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.register()
	s.reserved += n
	s.charged += n
	s.reconcile()
	return nil
}

// ReserveNow is like Reserve, but does not wait. It is for callers that have already passed a
// budget.Gate.
func (s *Sender) ReserveNow(n int) {
	n = s.withCopies(n)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open()
	s.register()
	s.reserved += n
	s.reconcile()
}

// withCopies returns how much memory to charge for a message of n bytes. The charge is higher if
// the client is an HTTP handler in this process, because the handler decodes the message and
// encodes it again.
func (s *Sender) withCopies(n int) int {
	const inProcessCopies = 4
	if n > 0 && s.InProcess() {
		return inProcessCopies * n
	}
	return n
}

// InProcess reports whether the client is in this process.
func (s *Sender) InProcess() bool { return inProcess(s.ctx) }

func inProcess(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	return ok && p.Addr != nil && p.Addr.Network() == "in-process"
}

// Reserved reports whether the sender holds memory that was reserved with Reserve or ReserveNow.
func (s *Sender) Reserved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reserved > 0
}

// Release frees the memory reserved by Reserve. Queued messages stay charged.
func (s *Sender) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved = 0
	s.reconcile()
}

// Close releases the memory reserved by Reserve and undoes AllowPauses. Call it when the handler
// returns.
func (s *Sender) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved, s.pausesAllowed = 0, false
	s.reconcile()
}

// Ready reports whether Wait would return at once.
func (s *Sender) Ready() bool { return !s.full.Load() }

// Wait blocks until the transport has written the queued messages, except for a few small ones. A
// stream calls it before sending each message.
func (s *Sender) Wait(ctx context.Context) error {
	if s.Ready() {
		return nil
	}
	s.mu.Lock()
	for s.cost >= queueCost {
		if s.written == nil {
			s.written = make(chan struct{})
		}
		written := s.written
		s.mu.Unlock()
		select {
		case <-written:
		case <-ctx.Done():
			return ctx.Err()
		}
		s.mu.Lock()
	}
	s.mu.Unlock()
	return nil
}

// Track takes ownership of a message and returns the buffers that the codec must pass to gRPC. If
// the message is larger than budget.Small, Track charges it to the budget without waiting. The
// charge lasts until the buffers are freed.
func (s *Sender) Track(message mem.BufferSlice) mem.BufferSlice {
	return s.TrackShared(message, 0)
}

// TrackShared is like Track for a message that shares memory with other streams. The shared bytes
// are charged to those streams, unless this stream's client stalls.
func (s *Sender) TrackShared(message mem.BufferSlice, shared int) mem.BufferSlice {
	size := message.Len()
	return s.track(message, size, min(shared, size-1), size > budget.Small)
}

func (s *Sender) track(message mem.BufferSlice, size, shared int, charge bool) mem.BufferSlice {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.batch += size + messageOverhead; s.batch < batchCost && !charge {
		return message
	}
	cost, bytes := s.batch, 0
	if charge {
		bytes, s.shared = size, shared
		s.open()
		s.register()
		message = withSteps(message, size, s.onStep)
	}
	if s.cost == 0 {
		s.progress = time.Now()
		s.hold.Progress()
	}
	s.batch, s.cost, s.queued = 0, s.cost+cost, s.queued+bytes
	s.full.Store(s.cost >= queueCost)
	s.reconcile()
	return append(message, newMarker(func() { s.onFreed(cost, bytes) }))
}

func (s *Sender) onFreed(cost, bytes int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.cost, s.queued = s.cost-cost, s.queued-bytes
	s.full.Store(s.cost >= queueCost)
	if bytes > 0 {
		s.shared = 0
	}
	s.recordProgress()
	s.reconcile()
	if s.written != nil && s.cost < queueCost {
		close(s.written)
		s.written = nil
	}
}

func (s *Sender) onStep() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.recordProgress()
}

// onLinkProgress is called when the connection makes progress. That counts as progress for this
// stream too, because the stream may just be waiting for its share of the bandwidth. It no longer
// counts once the stream itself has sent nothing for budget.StallTime. By then the stream must be
// blocked by its own flow-control window.
func (s *Sender) onLinkProgress() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.cost > 0 && !s.dropped && time.Since(s.progress) < budget.StallTime {
		s.hold.Progress()
	}
}

func (s *Sender) recordProgress() {
	if s.charged > 0 {
		s.progress = time.Now()
		s.hold.Progress()
	}
}

func (s *Sender) open() *budget.Hold {
	if s.hold == nil {
		open := s.budget.Open
		if s.InProcess() {
			open = s.budget.OpenRelayed
		}
		s.hold, s.conn = open(s.account(), s.abort), connOf(s.ctx)
	}
	return s.hold
}

// register adds s to its connection, so that closing the connection releases the bytes that are
// about to be charged.
func (s *Sender) register() {
	if s.charged > 0 {
		return
	}
	s.progress = time.Now()
	if s.conn != nil && !s.conn.add(s) {
		s.dropped = true
	}
}

// reconcile updates the charged bytes and the deadline to match the counters.
func (s *Sender) reconcile() {
	want := max(s.reserved, s.withCopies(s.queued-s.shared))
	if s.dropped {
		want = s.reserved
	}
	if want == 0 && s.charged == 0 {
		return
	}
	if want > s.charged {
		s.hold.Charge(want - s.charged)
	} else if want < s.charged {
		s.hold.Release(s.charged - want)
	}
	s.charged = want
	if s.cost == 0 || s.dropped {
		s.hold.Busy()
	}
	switch {
	case want == 0:
		s.stopDeadline()
		if s.conn != nil {
			s.conn.remove(s)
		}
	case s.deadline == nil && s.cost > 0:
		s.deadline = time.AfterFunc(sharedTimeout, s.checkDeadline)
	}
}

func (s *Sender) stopDeadline() {
	if s.deadline != nil {
		s.deadline.Stop()
		s.deadline = nil
	}
}

func (s *Sender) checkDeadline() {
	s.mu.Lock()
	var idle time.Duration
	if s.deadline != nil && s.cost > 0 {
		idle = time.Since(s.progress)
	}
	if idle >= sharedTimeout {
		s.shared = 0
		s.reconcile()
	}
	expired := idle >= budget.StallTime && !s.pausesAllowed
	if s.deadline != nil && !expired {
		s.deadline.Reset(sharedTimeout)
	}
	s.mu.Unlock()
	if expired {
		s.abort()
	}
}

func (s *Sender) abort() {
	if c := connOf(s.ctx); c != nil {
		c.abort(streamID(s.ctx), s.drop)
	}
}

// drop releases the charge for the messages of a stream that has ended, even if the transport has
// not freed them. Memory reserved with Reserve stays charged, because the handler may still be
// using it.
func (s *Sender) drop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped = true
	s.reconcile()
}

const (
	// Tiny is the largest reply size that needs no tracking. Such a reply uses no more memory than
	// the stream that carries it.
	Tiny = 4 << 10
	// connAllowance is how many bytes of small replies a connection may queue before they are
	// charged to the budget.
	connAllowance = 64 << 10
)

// TrackReply is like [Sender.Track], but for the reply of a unary call that has not reserved
// memory. Unlike Track, it charges even a small reply if many small replies are queued on the
// connection.
func TrackReply(ctx context.Context, b *budget.Budget, account func() string, reply mem.BufferSlice) mem.BufferSlice {
	size := reply.Len()
	if size <= Tiny {
		return reply
	}
	if c := connOf(ctx); c != nil && size <= budget.Small {
		if c.unread.Add(int64(size)) <= connAllowance {
			return append(reply, newMarker(func() { c.unread.Add(-int64(size)) }))
		}
		c.unread.Add(-int64(size))
	}
	DisableCompression(ctx)
	return NewSender(ctx, b, account).track(reply, size, 0, true)
}
