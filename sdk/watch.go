package sdk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// EventType distinguishes puts from deletes.
type EventType uint8

// The types of events.
const (
	Put EventType = iota
	Delete
)

func (t EventType) String() string {
	if t == Delete {
		return "DELETE"
	}
	return "PUT"
}

// An Event is a change to one key. For a delete, KV has only Key and ModRevision, the revision of
// the delete. Prev is set if WithPrevKV was given, unless the key is new or its previous version is
// compacted.
type Event struct {
	Type EventType
	KV   KV
	Prev *KV
}

// IsCreate reports whether the event created the key.
func (e Event) IsCreate() bool { return e.Type == Put && e.KV.CreateRevision == e.KV.ModRevision }

// A WatchBatch holds a watch's events for one or more complete revisions, in order. A progress
// batch has no events and means that all events up to Header.Revision have been yielded.
type WatchBatch struct {
	Header   Header
	Events   []Event
	Progress bool
	Created  bool
}

// Watch returns an iterator over the changes to a key or range. The watch starts when the loop
// begins, not when Watch is called, so it misses a change between the two. To see every change
// after a read, give the next revision to [WithRev]:
//
//	r, err := c.Get(ctx, "config")
//	...
//	for batch, err := range c.Watch(ctx, "config", sdk.WithRev(r.Header.Revision+1)) {
//
// After a lost connection the watch resumes without missing or repeating events. The iterator
// blocks until the loop exits or it has yielded one of these errors: the context's error, a
// [CompactedError] (which also matches [ErrOtherCluster] if the cluster was replaced),
// [ErrPermissionDenied], [ErrWatchCanceled] or [ErrClosed]. A watch that a limit of the server
// refuses is retried for 10 s, and then ends with ErrWatchCanceled. Meanwhile the user's new and
// refused watches take turns, so that together they send about one request a second.
//
// The watch runs in the calling goroutine. While the loop body runs, the member holds back further
// events. Each range over the iterator starts a new watch.
func (c *Client) Watch(ctx context.Context, key string, opts ...Option) iter.Seq2[WatchBatch, error] {
	r, err := newRequest(onWatch, key, nil, opts)
	given := c.conn.binding.Current()
	return func(yield func(WatchBatch, error) bool) {
		if err != nil {
			yield(WatchBatch{}, err)
			return
		}
		w := &watcher{req: r, next: r.rev, yield: yield, room: c.conn.newAdmission()}
		if r.rev != 0 {
			w.epoch = given
		}
		for attempt, stream := 0, ctx; ; attempt++ {
			if refused := w.room.awaitTurn(ctx, c, r.key); refused != nil {
				yield(WatchBatch{}, refused)
				return
			}
			begun := time.Now()
			err := w.run(stream, c.conn) //nolint:contextcheck // it derives from ctx
			if w.stopped {
				return
			}
			if ctx.Err() != nil {
				yield(WatchBatch{}, newError(ctx, pb.Watch_Watch_FullMethodName, "", ctx.Err()))
				return
			}
			if lost := w.lost(); lost != nil {
				yield(WatchBatch{}, lost)
				return
			}
			if note := r.internal.OnBreak; note != nil {
				note(err)
			}
			if stream = clientinfo.Resume(ctx, err); stream != nil {
				attempt = -1
				continue
			}
			stream = ctx
			if w.room.noteEnd(ctx, c.conn, err) {
				continue
			}
			if !c.conn.canReopen(ctx, err) {
				yield(WatchBatch{}, err)
				return
			}
			// Reset the backoff only if the stream lasted for a while.
			if time.Since(begun) > time.Second {
				attempt = 0
			}
			c.log.Debug("sdk: watch broken, resuming", "key", key, "revision", w.next, "err", err)
			c.conn.backoff(ctx, attempt)
		}
	}
}

// watcher is the state of one iteration over a watch, which may use several streams.
//
// Invariant: the field next is the revision from which the watch resumes. All events before that
// revision have been yielded, and no later ones have. The field is 0 until the start revision is
// known.
type watcher struct {
	req      *request
	next     int64
	epoch    *binding.Epoch // identifies the cluster that the revision w.next belongs to
	yield    func(WatchBatch, error) bool
	stopped  bool    // the consumer has left the loop
	notified bool    // the Created batch has been yielded
	parts    []Event // fragments of an unfinished batch
	room     admission
}

func (r *request) watch(next int64) *pb.WatchRequest {
	c := &pb.WatchCreateRequest{
		Key: r.key, RangeEnd: r.end, StartRevision: next, PrevKv: r.prevKV, ProgressNotify: r.progress, Fragment: r.fragment,
	}
	if r.noPut {
		c.Filters = append(c.Filters, pb.WatchCreateRequest_NOPUT)
	}
	if r.noDelete {
		c.Filters = append(c.Filters, pb.WatchCreateRequest_NODELETE)
	}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: c}}
}

// run watches on one stream until it breaks or the consumer leaves.
func (w *watcher) run(ctx context.Context, f *failover) (err error) {
	ctx, cancel := context.WithCancelCause(clientinfo.Background(ctx, 0))
	var asking sync.WaitGroup
	defer asking.Wait()
	defer cancel(nil)
	if w.next == 0 {
		w.epoch = f.binding.Current()
	}
	defer context.AfterFunc(w.epoch.Context(), func() { cancel(nil) })()
	ctx, stamps := pulse.NewReceiver(ctx, f, w.req.internal.OnBeat)
	defer func() { stamps.Close(err) }()
	s, err := pb.NewWatchClient(f).Watch(ctx)
	if err != nil {
		return err
	}
	if replaced := w.epoch.Replaced(); replaced != nil {
		return &otherCluster{replaced}
	}
	w.parts = nil
	// If Send fails, Recv returns the cause.
	if err := s.Send(w.req.watch(w.next)); err != nil && !errors.Is(err, io.EOF) {
		return err
	}
	var sending sync.Mutex // gRPC does not allow concurrent sends on a stream
	send := func(r *pb.WatchRequest) {
		sending.Lock()
		defer sending.Unlock()
		_ = s.Send(r)
	}
	if w.req.progressOn != nil {
		asking.Go(func() { onRequest(ctx, w.req.progressOn, func() { send(progressRequest()) }) })
	}
	// etcd ignores progress requests until it reaches the watch's start revision. Until then the
	// watchdog also sends a deliberately invalid request. The member rejects that request, which
	// shows that it is alive.
	start, created := w.next, false
	var beforeStart atomic.Bool
	dog := newWatchdog(func() {
		send(progressRequest())
		if beforeStart.Load() {
			send(invalidWatchRequest())
		}
	}, cancel)
	defer dog.disarm()
	for {
		dog.arm()
		resp, err := s.Recv()
		dog.disarm()
		if errors.Is(err, io.EOF) {
			return status.Error(codes.Unavailable, "sdk: watch: the member has closed the stream")
		}
		if err != nil {
			return err
		}
		if skip := stamps.Receive(resp); skip {
			continue
		}
		// The watchdog sends the invalid request only while the member has not reached the start
		// revision. The exception is a member that lags behind the position of a resumed watch.
		// That member gets no invalid request, because rejecting one would make it look healthy.
		rev := resp.GetHeader().GetRevision()
		beforeStart.Store(rev == start-1 || rev < start && start == w.req.rev)
		if created && resp.GetCreated() && resp.GetCanceled() {
			continue // this response rejects the watchdog's deliberately invalid request
		}
		created = created || resp.GetCreated()
		if resp.GetCanceled() {
			if note := w.req.internal.OnCancel; note != nil {
				note(resp)
			}
			err := cancelError(ctx, resp)
			if classify(err, true, true) == reauthenticate {
				f.auth.forget()
			}
			f.finder.noteDenial(ctx, err)
			return f.explainDenial(err, w.req.watch(0).GetCreateRequest())
		}
		if resp.GetCreated() {
			w.room.noteAccepted(ctx, f)
		}
		if b, ok := w.accept(resp); ok && !w.yield(b, nil) {
			w.stopped = true
			return nil
		}
	}
}

// lost returns an error if the watch's position belongs to a cluster that was replaced. Revisions
// of the new cluster mean something else, even where the numbers are the same.
func (w *watcher) lost() error {
	if replaced := w.epoch.Replaced(); replaced != nil && w.next != 0 {
		return &lostHistory{CompactedError{1}, otherCluster{replaced}}
	}
	return nil
}

// lostHistory is the error that ends a watch whose cluster was replaced. It also matches
// CompactedError, because the remedy is the same: read the state again.
type lostHistory struct {
	compacted CompactedError
	other     otherCluster
}

func (e *lostHistory) Error() string {
	return fmt.Sprintf("sdk: watch: cannot resume at the last revision: %v; read the keys again and start a new watch", &e.other)
}

func (e *lostHistory) Unwrap() []error { return []error{&e.compacted, &e.other} }

func (e *lostHistory) GRPCStatus() *status.Status { return e.compacted.GRPCStatus() }

// accept processes a response and returns the batch to yield, if any.
func (w *watcher) accept(resp *pb.WatchResponse) (WatchBatch, bool) {
	b := WatchBatch{Header: headerFrom(resp.GetHeader())}
	switch {
	case resp.GetCreated():
		if w.next == 0 {
			w.next = b.Header.Revision + 1
		}
		b.Created = w.req.created && !w.notified
		w.notified = true
		return b, b.Created
	case len(resp.GetEvents()) == 0 && !resp.GetFragment():
		if len(w.parts) > 0 {
			// Ignore a progress notification between fragments: the events of the unfinished batch
			// have not been yielded yet.
			return b, false
		}
		w.next = max(w.next, b.Header.Revision+1)
		b.Progress = true
		return b, w.req.progress || w.req.progressOn != nil
	}
	for _, e := range resp.GetEvents() {
		// Drop events that this watch has already yielded.
		if e.GetKv().GetModRevision() >= w.next {
			w.parts = append(w.parts, eventFrom(e))
		}
	}
	if resp.GetFragment() || len(w.parts) == 0 {
		return b, false
	}
	b.Events, w.parts = w.parts, nil
	w.next = b.Events[len(b.Events)-1].KV.ModRevision + 1
	return b, true
}

func eventFrom(e *mvccpb.Event) Event {
	out := Event{KV: kvFrom(e.GetKv()), Prev: kvPointer(e.GetPrevKv())}
	if e.GetType() == mvccpb.Event_DELETE {
		out.Type = Delete
	}
	return out
}

// onRequest calls send for each value from requests, until the channel is closed or ctx ends.
func onRequest(ctx context.Context, requests <-chan struct{}, send func()) {
	for {
		select {
		case _, ok := <-requests:
			if !ok {
				return
			}
			send()
		case <-ctx.Done():
			return
		}
	}
}

func progressRequest() *pb.WatchRequest {
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}}
}

func invalidWatchRequest() *pb.WatchRequest {
	c := &pb.WatchCreateRequest{Key: []byte{2}, RangeEnd: []byte{1}, StartRevision: -1}
	return &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: c}}
}

func cancelError(ctx context.Context, resp *pb.WatchResponse) error {
	if rev := resp.GetCompactRevision(); rev != 0 {
		return &CompactedError{CompactRevision: rev}
	}
	reason := resp.GetCancelReason()
	if _, admission, ok := strings.Cut(reason, rpctypes.ErrUserEmpty.Error()+": "); ok {
		return newError(ctx, pb.Watch_Watch_FullMethodName, "", relayed.Unadmitted(admission))
	}
	// The member's reason for canceling the watch contains the same error message as a failed unary
	// call would. The message sometimes has a gRPC prefix.
	for _, known := range []error{
		rpctypes.ErrGRPCPermissionDenied, rpctypes.ErrGRPCInvalidAuthToken, rpctypes.ErrGRPCAuthOldRevision,
		rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCNoLeader,
	} {
		if strings.Contains(reason, rpctypes.ErrorDesc(known)) {
			return newError(ctx, pb.Watch_Watch_FullMethodName, "", known)
		}
	}
	reason = cmp.Or(reason, "no reason given")
	return newError(ctx, pb.Watch_Watch_FullMethodName, "",
		status.Error(codes.FailedPrecondition, fmt.Sprintf("watch canceled by the member: %s", reason)), ErrWatchCanceled)
}

const (
	// watchIdleTime is how long a watch may be silent before the client requests a progress
	// notification. The response also advances the revision from which the watch would resume, so
	// that this revision is not compacted while the watch is idle.
	watchIdleTime = 30 * time.Second
	// progressTimeout is how long to wait for a progress response before another member is tried.
	// It is long because members do not respond while they catch up. Health checks detect frozen
	// members sooner.
	progressTimeout = 20 * time.Second
)
