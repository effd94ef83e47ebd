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

	"github.com/musterhq/muster/internal/budget"
)

const (
	// messageOverhead is the approximate memory that the transport uses for a queued message in
	// addition to its bytes.
	messageOverhead = 256
	// batchCost is the total cost of consecutive small messages that are tracked with a single
	// marker. A message's cost is its size plus messageOverhead.
	batchCost = 8 << 10
	// queueCost is the total cost of queued messages at which a stream must wait before it sends
	// more.
	queueCost = 24 << 10
	// progressStep is the unit in which progress within a message is observed.
	progressStep = 64 << 10
	// sharedTimeout is how long a stream's client may make no progress. After that, the stream is
	// also charged for the bytes that it shares with other streams.
	sharedTimeout = 5 * time.Second
)

// Sender charges the outgoing messages of one call to a budget. It is safe for concurrent use.
//
// The call's stream is reset if the budget reclaims its bytes, or if it has bytes charged and the
// client reads nothing for budget.StallTime.
type Sender struct {
	ctx     context.Context
	budget  *budget.Budget
	account func() string
	full    atomic.Bool // whether the cost field has reached queueCost; written under mu

	mu       sync.Mutex   // guards the fields below
	hold     *budget.Hold // nil until something is charged
	conn     *conn        // set together with the hold field; may be nil
	reserved int
	queued   int // bytes of the large messages in the transport
	shared   int // queued bytes that are charged to other streams
	charged  int // max(reserved, withCopies(queued-shared))
	batch    int // cost of the messages since the last marker
	cost     int // cost of the messages in the transport that a marker tracks
	progress time.Time
	deadline *time.Timer
	// closed when the cost field falls below queueCost; nil unless a caller is waiting
	written       chan struct{}
	pausesAllowed bool
	dropped       bool
}

// NewSender returns the sender of the call that ctx belongs to. The sender calls the account
// function when it first charges bytes. The caller must call Close.
func NewSender(ctx context.Context, b *budget.Budget, account func() string) *Sender {
	return &Sender{ctx: ctx, budget: b, account: account}
}

// DisableCompression turns off compression for the messages that a call sends. It must be called
// before the call sends its header. The transport would otherwise queue a compressed copy of each
// message, which no Sender can track.
func DisableCompression(ctx context.Context) {
	if s, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream); ok && s.RecvCompress() != "" {
		_ = grpc.SetSendCompressor(ctx, encoding.Identity) // fails only if the call has ended
	}
}

// AllowPauses lets the client stop reading for any length of time, until Close is called. The
// stream is then reset only if the budget is full.
func (s *Sender) AllowPauses() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.pausesAllowed = true
}

// Reserve waits for n bytes of memory that the caller is about to allocate. Queued messages up to
// that size cause no further charge. The reservation lasts until Release or Close.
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

// ReserveNow is Reserve without the wait, for a caller that a budget.Gate has admitted.
func (s *Sender) ReserveNow(n int) {
	n = s.withCopies(n)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.open()
	s.register()
	s.reserved += n
	s.reconcile()
}

// withCopies returns the memory to charge for a message of n bytes. It is higher for a client in
// this process, which is an HTTP handler that decodes the message and encodes it again.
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

// Reserved reports whether there is a reservation.
func (s *Sender) Reserved() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.reserved > 0
}

// Release ends the reservation. Queued messages stay charged.
func (s *Sender) Release() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved = 0
	s.reconcile()
}

// Close ends the reservation and undoes AllowPauses. Call it when the handler returns.
func (s *Sender) Close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.reserved, s.pausesAllowed = 0, false
	s.reconcile()
}

// Ready reports whether Wait would return at once.
func (s *Sender) Ready() bool { return !s.full.Load() }

// Wait returns once the transport has written all but a few small messages. A stream calls it
// before each message.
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

// Track takes ownership of a message and returns the buffers that the codec must pass to grpc. A
// message larger than budget.Small is charged, without waiting, until those buffers are freed.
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

// onLinkProgress counts progress on the connection as progress of this stream, which may be waiting
// for its share of the bandwidth. Once the stream has sent nothing for budget.StallTime, the
// connection's progress no longer counts, because the stream must then be blocked by its own
// flow-control window.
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

// drop releases the charge for the messages of a stream that has ended, whether or not the
// transport frees them. A reservation stays, because the handler may still be using it.
func (s *Sender) drop() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.dropped = true
	s.reconcile()
}

const (
	// Tiny is the size up to which a reply need not be tracked, because it uses no more memory than
	// its stream does.
	Tiny = 4 << 10
	// connAllowance is how many bytes of small replies a connection may queue without a charge.
	connAllowance = 64 << 10
)

// TrackReply is like [Sender.Track] for the reply of a unary call that has made no reservation. It
// also charges a small reply if many small replies are queued on the connection.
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
