package etcdproxy

import (
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/refusal"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
)

const (
	// A feed (an upstream watch) stops reading when even its fastest watcher is more than readAhead
	// bytes behind. The constant backlog limits the bytes of older events that a feed keeps for
	// slower watchers.
	readAhead = 64 << 10
	backlog   = 1 << 20
	// batchOverhead is the memory that a batch uses in addition to its bytes.
	batchOverhead = 128
	// createTimeout is how long a member may take to respond to a new watch.
	createTimeout = 10 * time.Second
	// maxConcurrentCreates limits the number of watch creation requests that are waiting for a
	// member's response. Too many such requests would delay all other calls on the connection.
	maxConcurrentCreates = 32
	// progressRetryDelay is the delay before progress is requested again from a member that was
	// still catching up.
	progressRetryDelay = 50 * time.Millisecond
	// noWatch is the watch ID of responses that do not belong to a single watch.
	noWatch = -1
)

// watchHub holds the feeds (upstream watches) that client watches can share.
type watchHub struct {
	open, watchers atomic.Int64
	budget         *budget.Budget
	waitlist       *grpcbudget.Waitlist
	refusals       refusal.Pacer // by caller.pacedAs

	// mu guards the maps below. It also guards some fields of the types feed, watcher and
	// watchStream, whose comments say so.
	mu sync.Mutex
	// feeds holds the feeds of each topic, oldest first. A watcher only ever moves to an older
	// feed.
	feeds map[topic][]*feed
	owned map[string]int // the number of watchers of each account
}

// A topic is the key under which watches share a feed. Watches with equal topics receive the same
// events.
type topic struct {
	identity authcache.Identity
	// history changes when the cluster is restored or replaced; see Proxy.history.
	history                           context.Context
	key, end                          string
	prevKV, noPut, noDelete, fragment bool
}

// batch holds all events of one or more revisions, as the member encoded them. It is immutable.
type batch struct {
	first, last int64
	// parts holds the encoded WatchResponses, without their watch ID. There is more than one if the
	// member split the batch into fragments.
	parts []raw
	size  int
	// whether the batch has been charged to some client stream's memory budget
	charged atomic.Bool
}

// feed is one upstream watch on its own stream, together with its recent events.
//
// Invariant: f.log holds every event of the topic with a revision in the range [f.base, f.upto]. A
// watcher whose next revision is in [f.base, f.upto+1] can therefore join without missing or
// repeating an event.
type feed struct {
	hub     *watchHub
	topic   topic
	start   int64             // the requested start revision
	stream  grpc.ClientStream // nil after dropStream
	sending sync.Mutex
	stop    context.CancelCauseFunc
	resume  chan struct{} // wakes a paused reader
	account string
	pacedAs string // of the caller that opened the feed
	// reserved is memory set aside for events that have not arrived yet: either events whose size a
	// member has announced, or the first events of a feed that starts at a past revision.
	reserved *budget.Hold

	// Guarded by hub.mu.
	log        []*batch
	base, upto int64
	header     *pb.ResponseHeader // the header with the highest revision
	watchers   map[*watcher]struct{}
	waiting    map[*watcher]struct{} // watchers on other feeds that wait for this one to catch up
	// The field listed is true if the feed is in hub.feeds, where other watchers can find it. A
	// feed is added there only once its start revision is known not to be compacted.
	listed  bool
	paused  bool
	hold    *budget.Hold
	charged int
	ticks   int   // number of periodic progress notifications received
	want    int64 // the feed requests progress notifications until f.upto reaches this revision
	// These count progress rounds: how many have started, how many have finished, and how many must
	// finish. A round is one attempt to get a progress response; see startRoundLocked.
	roundsStarted, roundsDone, roundsNeeded int
	// set if the member canceled the watch
	canceled *pb.WatchResponse
	err      error // set once the stream has ended
}

// openFeed creates an upstream watch with the caller's own token, and returns its feed and the
// member's first response. The feed is nil if the member rejected the watch. The context ctx bounds
// the wait for that response, and the context parent bounds the lifetime of the feed.
func (p *Proxy) openFeed(ctx, parent context.Context, c caller, t topic, start int64) (*feed, *pb.WatchResponse, error) {
	create := &pb.WatchCreateRequest{Key: []byte(t.key), RangeEnd: []byte(t.end), StartRevision: start, PrevKv: t.prevKV, Fragment: t.fragment, ProgressNotify: true}
	if t.noPut {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if t.noDelete {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NODELETE)
	}
	account := c.call.account() //nolint:contextcheck // the stream's context names the client
	leave, err := p.creating.Enter(ctx, account)
	if err != nil {
		// Return the same error as if ctx had ended while the watch was being created.
		return nil, new(pb.WatchResponse), errNoResponse
	}
	defer leave()
	streamCtx, stop := context.WithCancelCause(grpcbudget.AskForSizes(c.outgoingShared(parent)))
	defer context.AfterFunc(ctx, func() { stop(nil) })()
	defer time.AfterFunc(createTimeout, func() { stop(context.DeadlineExceeded) }).Stop()
	first := new(pb.WatchResponse)
	stream, err := p.cluster.NewStream(streamCtx, bidiStream, pb.Watch_Watch_FullMethodName, withCodec)
	if err == nil {
		_ = stream.SendMsg(createRequest(create)) // if sending fails, RecvMsg returns the error
		err = stream.RecvMsg(first)
	}
	if refusal.IsLimit(first.CancelReason) {
		p.watches.refusals.Refused(c.pacedAs(account), first.CancelReason)
	} else {
		p.watches.refusals.MayHaveRoom(c.pacedAs(account))
	}
	if err != nil || first.Canceled {
		stop(nil)
		return nil, first, sharedStreamError(err)
	}
	f := &feed{
		hub: &p.watches, topic: t, start: start, stream: stream, stop: stop, resume: make(chan struct{}, 1), base: start, header: first.Header,
		watchers: map[*watcher]struct{}{}, waiting: map[*watcher]struct{}{}, account: account,
		pacedAs: c.pacedAs(account),
	}
	if start == 0 {
		f.base = f.storeRevision() + 1
	}
	f.upto = f.base - 1
	return f, first, nil
}

func createRequest(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

// storeRevision returns the latest revision of the store that this feed has seen.
func (f *feed) storeRevision() int64 { return f.header.GetRevision() }

// startFeed attaches the first watcher to a new feed and starts reading the feed.
func (p *Proxy) startFeed(f *feed, w *watcher) {
	h := f.hub
	h.open.Add(1)
	h.mu.Lock()
	defer h.mu.Unlock()
	w.topic, w.next = f.topic, f.base
	w.moveLocked(f)
	if f.base > f.storeRevision() {
		f.listLocked()
		w.mergeLocked()
	} else {
		f.advanceToLocked(f.storeRevision())
	}
	p.wg.Go(func() {
		defer h.open.Add(-1)
		defer h.refusals.MayHaveRoom(f.pacedAs)
		err := f.read(p.local)
		defer f.dropStream()
		h.mu.Lock()
		defer h.mu.Unlock()
		f.endLocked(sharedStreamError(err))
	})
}

// dropStream clears f.stream after the stream has ended, so that its unread data can be garbage
// collected. The feed itself may live much longer, because watchers refer to it until there is
// enough memory for a new feed.
func (f *feed) dropStream() {
	f.sending.Lock()
	defer f.sending.Unlock()
	f.stream = nil
}

// read processes the member's responses until the stream ends.
func (f *feed) read(copies *local) error {
	b := new(batch)
	defer func() { f.reserved.Close() }()
	for {
		var m raw
		if err := f.stream.RecvMsg(&m); err != nil {
			return err
		}
		r := new(pb.WatchResponse)
		if err := proto.Unmarshal(m, r); err != nil {
			return err
		}
		if r.WatchId == grpcbudget.AnnouncementID {
			if err := f.reserveAnnounced(r); err != nil {
				return err
			}
			continue
		}
		if len(r.Events) == 0 {
			f.handleControl(r)
			if !r.Created {
				f.endReservation()
			}
			continue
		}
		if len(b.parts) == 0 {
			b.first = r.Events[0].Kv.GetModRevision()
		}
		b.last, b.parts, b.size = r.Events[len(r.Events)-1].Kv.GetModRevision(), append(b.parts, m), b.size+len(m)+batchOverhead
		if r.Fragment {
			continue
		}
		if copies != nil {
			copies.observeRevision(b.last)
		}
		f.append(b, r.Header)
		b = new(batch)
		paused := f.trim()
		for f.endReservation(); paused; paused = f.trim() {
			f.awaitResume()
		}
	}
}

func (f *feed) append(b *batch, header *pb.ResponseHeader) {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	f.log, f.upto = append(f.log, b), b.last
	f.listLocked()
	f.notifyLocked(header)
}

func (f *feed) handleControl(r *pb.WatchResponse) {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	switch {
	// A "created" response ends a round of requesting progress; see startRoundLocked.
	case r.Created:
		if f.roundsDone++; f.roundsDone < f.roundsNeeded {
			f.startRoundLocked(0)
		} else if f.upto < f.want {
			f.startRoundLocked(progressRetryDelay)
		}
	case r.Canceled:
		f.canceled = r
		f.endLocked(context.Canceled)
	default:
		f.upto = max(f.upto, r.Header.GetRevision())
		if r.WatchId != noWatch {
			f.ticks++
		}
		f.listLocked()
	}
	f.notifyLocked(r.Header)
}

// notifyLocked records a response's header and wakes the watchers that depend on this feed.
func (f *feed) notifyLocked(header *pb.ResponseHeader) {
	if header.GetRevision() >= f.storeRevision() {
		f.header = header
	}
	for w := range f.watchers {
		w.wakeLocked()
	}
	for w := range f.waiting {
		w.wakeLocked()
	}
	clear(f.waiting)
}

// trim drops the batches that are no longer needed, and reports whether the feed must pause reading
// from the member.
func (f *feed) trim() bool {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	slowest, fastest := f.upto+1, int64(0)
	for w := range f.watchers {
		slowest, fastest = min(slowest, w.next), max(fastest, w.next)
	}
	joiners := len(f.hub.feeds[f.topic]) > 1
	size, unread := 0, 0
	for i, b := range slices.Backward(f.log) {
		if b.last >= fastest {
			unread += b.size
		} else if size > backlog || b.last < slowest && (!joiners || size > readAhead) {
			f.base, f.log = b.last+1, slices.Delete(f.log, 0, i+1)
			break
		}
		size += b.size
	}
	if f.paused = unread > readAhead && f.err == nil; f.paused {
		size += relaylimit.Window
	}
	f.chargeLocked(size)
	return f.paused
}

// advanceToLocked keeps requesting progress notifications from the member until they confirm that
// the feed has every event up to rev. The store must already have reached rev.
func (f *feed) advanceToLocked(rev int64) {
	if f.want = max(f.want, rev); f.upto < f.want {
		f.startRoundLocked(0)
	}
}

// startRoundLocked starts a progress round, unless one is running. A round is one attempt to get a
// progress response from the member.
//
// A member ignores a progress request if the watch is catching up or starts at a future revision,
// so a response may never come. The round therefore also sends an invalid watch request, which the
// member always rejects. The member handles requests in order, so the rejection shows that the
// round is over. It also carries the current revision.
func (f *feed) startRoundLocked(delay time.Duration) {
	if f.roundsStarted > f.roundsDone || f.err != nil {
		return
	}
	f.roundsStarted++
	time.AfterFunc(delay, f.requestProgress)
}

func (f *feed) requestProgress() {
	f.sending.Lock()
	defer f.sending.Unlock()
	if f.stream == nil {
		return
	}
	// If sending fails, the goroutine that reads the stream reports the error.
	_ = f.stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
	_ = f.stream.SendMsg(createRequest(&pb.WatchCreateRequest{Key: []byte{2}, RangeEnd: []byte{1}, StartRevision: -1}))
}

func (f *feed) listLocked() {
	if !f.listed && f.err == nil {
		f.listed, f.hub.feeds[f.topic] = true, append(f.hub.feeds[f.topic], f)
	}
}

// endLocked closes the stream. The log is kept for watchers that have not read it yet.
func (f *feed) endLocked(err error) {
	if f.err != nil {
		return
	}
	f.err, f.listed = err, false
	f.stop(nil)
	chanutil.Signal(f.resume)
	if others := slices.DeleteFunc(f.hub.feeds[f.topic], func(o *feed) bool { return o == f }); len(others) > 0 {
		f.hub.feeds[f.topic] = others
	} else {
		delete(f.hub.feeds, f.topic)
	}
	f.notifyLocked(f.header)
}
