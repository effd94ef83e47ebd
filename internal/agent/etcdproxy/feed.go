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

	"github.com/musterhq/muster/internal/budget"
	"github.com/musterhq/muster/internal/budget/grpcbudget"
	"github.com/musterhq/muster/internal/relaylimit"
)

const (
	// A feed stops reading when its fastest watcher has readAhead bytes left to take. It keeps backlog bytes for slower ones.
	readAhead = 64 << 10
	backlog   = 1 << 20
	// batchOverhead is what a batch costs besides its bytes.
	batchOverhead = 128
	// maxFeeds leaves half of a member's default streams for each connection to other calls.
	maxFeeds    = 1 << 15
	maxWatchers = 1 << 18
	// createTimeout is how long a member may take to answer a new watch.
	createTimeout = 10 * time.Second
	// createsAtOnce bounds the new watches that members have not answered yet. They would delay all
	// other calls on the connection.
	createsAtOnce = 32
	// askAgain is the pause before a member that was still catching up is asked for progress again.
	askAgain = 50 * time.Millisecond
	// noWatch is the id of responses that are about no single watch.
	noWatch = -1
)

// watchHub holds the feeds that watchers may move to.
type watchHub struct {
	open, watchers atomic.Int64
	budget         *budget.Budget
	waitlist       *grpcbudget.Waitlist

	mu    sync.Mutex        // guards feeds, and the marked fields of every feed, watcher and watchStream
	feeds map[topic][]*feed // oldest first; watchers only move to older feeds
}

// topic is equal for watches that get the same events and may share them.
type topic struct {
	identity                          identity
	history                           context.Context // see Proxy.history
	key, end                          string
	prevKV, noPut, noDelete, fragment bool
}

// batch holds the events of whole revisions, as the member encoded them. They never change.
type batch struct {
	first, last int64
	parts       []raw // WatchResponses without a watch id; several if the member sent fragments
	size        int
	paid        atomic.Bool // a stream has been charged for sending it
}

// feed is one watch at a member, on a stream of its own, and the recent events of that watch.
//
// Invariant: log holds every event of the topic from revision base up to and including upto. So a watcher whose next revision lies between
// base and upto+1 can join without a gap or a repetition.
type feed struct {
	hub     *watchHub
	topic   topic
	start   int64             // as requested
	stream  grpc.ClientStream // nil after dropStream
	sending sync.Mutex
	stop    context.CancelCauseFunc
	room    chan struct{} // wakes a paused reader
	account string
	// reserved is the room for the first events, if the feed starts in the past, or for announced ones.
	reserved *budget.Hold

	// Guarded by hub.mu.
	log        []*batch
	base, upto int64
	header     *pb.ResponseHeader // the one with the highest revision
	watchers   map[*watcher]struct{}
	waiting    map[*watcher]struct{} // on other feeds, until this one has caught up with them
	listed     bool                  // in hub.feeds: the member has shown that it still has the start revision
	paused     bool
	hold       *budget.Hold
	charged    int
	ticks      int   // periodic progress notifications so far
	want       int64 // ask for progress until upto has reached this
	// Rounds of asking for progress: begun, answered, and needed.
	asked, answered, needed int
	canceled                *pb.WatchResponse // the member has ended the watch
	err                     error             // the stream has ended
}

// openFeed creates a watch with the caller's own token, and returns the member's first answer. The feed is nil if that is a refusal.
// The wait for that answer ends with ctx, and the feed with parent.
func (p *Proxy) openFeed(ctx, parent context.Context, c caller, t topic, start int64) (*feed, *pb.WatchResponse, error) {
	create := &pb.WatchCreateRequest{Key: []byte(t.key), RangeEnd: []byte(t.end), StartRevision: start, PrevKv: t.prevKV, Fragment: t.fragment, ProgressNotify: true}
	if t.noPut {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if t.noDelete {
		create.Filters = append(create.Filters, pb.WatchCreateRequest_NODELETE)
	}
	account := c.call.account() //nolint:contextcheck // the stream's context names the client
	if err := p.creating.Enter(ctx, account); err != nil {
		return nil, new(pb.WatchResponse), errSilent // as if ctx had ended during the call
	}
	defer p.creating.Leave(account)
	life, stop := context.WithCancelCause(grpcbudget.AskForSizes(c.shared(parent)))
	defer context.AfterFunc(ctx, func() { stop(nil) })()
	defer time.AfterFunc(createTimeout, func() { stop(context.DeadlineExceeded) }).Stop()
	first := new(pb.WatchResponse)
	stream, err := p.cluster.NewStream(life, bothWays, pb.Watch_Watch_FullMethodName, withCodec)
	if err == nil {
		_ = stream.SendMsg(createRequest(create)) // RecvMsg reports a failure
		err = stream.RecvMsg(first)
	}
	if err != nil || first.Canceled {
		stop(nil)
		return nil, first, broken(err)
	}
	f := &feed{
		hub: &p.watches, topic: t, start: start, stream: stream, stop: stop, room: make(chan struct{}, 1), base: start, header: first.Header,
		watchers: map[*watcher]struct{}{}, waiting: map[*watcher]struct{}{}, account: account,
	}
	if start == 0 {
		f.base = f.now() + 1
	}
	f.upto = f.base - 1
	return f, first, nil
}

func createRequest(r *pb.WatchCreateRequest) *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: r}}
}

// now is the store's revision as far as this feed knows it.
func (f *feed) now() int64 { return f.header.GetRevision() }

// run puts the first watcher on a new feed and starts to read it.
func (p *Proxy) run(f *feed, w *watcher) {
	h := f.hub
	h.open.Add(1)
	h.mu.Lock()
	defer h.mu.Unlock()
	w.topic, w.next = f.topic, f.base
	w.moveLocked(f)
	if f.base > f.now() {
		f.listLocked()
		w.mergeLocked()
	} else {
		f.reachLocked(f.now())
	}
	p.wg.Go(func() {
		defer h.open.Add(-1)
		err := f.read(p.local)
		defer f.dropStream()
		h.mu.Lock()
		defer h.mu.Unlock()
		f.endLocked(broken(err))
	})
}

// dropStream releases the unread data of a stream that has ended. Watchers keep their feed until
// there is room for another.
func (f *feed) dropStream() {
	f.sending.Lock()
	defer f.sending.Unlock()
	f.stream = nil
}

// read takes the member's responses until the stream ends.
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
			f.control(r)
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
			copies.saw(b.last)
		}
		f.append(b, r.Header)
		b = new(batch)
		paused := f.trim()
		for f.endReservation(); paused; paused = f.trim() {
			f.awaitRoom()
		}
	}
}

func (f *feed) append(b *batch, header *pb.ResponseHeader) {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	f.log, f.upto = append(f.log, b), b.last
	f.listLocked()
	f.changedLocked(header)
}

func (f *feed) control(r *pb.WatchResponse) {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	switch {
	case r.Created: // the end of a round: see askLocked
		if f.answered++; f.answered < f.needed {
			f.askLocked(0)
		} else if f.upto < f.want {
			f.askLocked(askAgain)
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
	f.changedLocked(r.Header)
}

// changedLocked notes a response's header and wakes the watchers that depend on this feed.
func (f *feed) changedLocked(header *pb.ResponseHeader) {
	if header.GetRevision() >= f.now() {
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

// trim drops the batches that are no longer needed, and reports whether the reader must pause.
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

// reachLocked has the feed ask for progress until it has every event up to a revision that the store has reached.
func (f *feed) reachLocked(rev int64) {
	if f.want = max(f.want, rev); f.upto < f.want {
		f.askLocked(0)
	}
}

// askLocked begins a round, unless one is under way. A member ignores a progress request while the watch catches up or starts in the future.
// So an invalid watch follows the request: its refusal always comes, in order and with the present revision.
func (f *feed) askLocked(delay time.Duration) {
	if f.asked > f.answered || f.err != nil {
		return
	}
	f.asked++
	time.AfterFunc(delay, f.ask)
}

func (f *feed) ask() {
	f.sending.Lock()
	defer f.sending.Unlock()
	if f.stream == nil {
		return
	}
	// The reader reports a failure.
	_ = f.stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}})
	_ = f.stream.SendMsg(createRequest(&pb.WatchCreateRequest{Key: []byte{2}, RangeEnd: []byte{1}, StartRevision: -1}))
}

func (f *feed) listLocked() {
	if !f.listed && f.err == nil {
		f.listed, f.hub.feeds[f.topic] = true, append(f.hub.feeds[f.topic], f)
	}
}

// endLocked closes the stream. The log stays for the watchers that have not read it yet.
func (f *feed) endLocked(err error) {
	if f.err != nil {
		return
	}
	f.err, f.listed = err, false
	f.stop(nil)
	signal(f.room)
	if others := slices.DeleteFunc(f.hub.feeds[f.topic], func(o *feed) bool { return o == f }); len(others) > 0 {
		f.hub.feeds[f.topic] = others
	} else {
		delete(f.hub.feeds, f.topic)
	}
	f.changedLocked(f.header)
}
