package etcdproxy

import (
	"context"
	"math"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// maxCompacted limits how many watch IDs a stream remembers after a compaction has canceled those
// watches. Like a member, the stream does not reuse such an ID until the client cancels the watch
// too.
const maxCompacted = 256

// watchStream serves one client's Watch stream. One goroutine handles the requests and sends all
// responses.
type watchStream struct {
	*Proxy
	client   grpc.ServerStream
	caller   caller
	identity authcache.Identity
	account  string
	// The history field is a copy of Proxy.history, taken when the stream's current watchers were
	// created.
	history   context.Context
	accepted  bool // whether a member has accepted the caller's token
	watchers  map[int64]*watcher
	nextID    int64
	compacted []int64
	header    *pb.ResponseHeader // the header with the highest revision sent to the client
	progress  progress
	wake      chan struct{}
	stranded  []*watcher // watchers that need a new feed

	woken []*watcher // watchers that have events to send; guarded by watchHub.mu
}

// progress is the state of the client's progress requests. The response reports one revision for
// all watchers of the stream, although they have different feeds. Each watcher must have been sent
// every event up to that revision, and no later one.
type progress struct {
	// The field queued counts the progress requests that are waiting, and serving counts those that
	// are being answered.
	queued, serving int
	// In step 1 of answering a progress request, one feed asks a member for the current revision.
	feed  *feed
	round int
	// In step 2 of answering a progress request, rev is the revision to report. Later events are
	// held back until all watchers have reached rev.
	rev    int64
	behind []*watcher
}

func (p *Proxy) serveWatch(ctx context.Context, client grpc.ServerStream, c caller) (err error) {
	ctx, cancel := p.streamContext(ctx)
	defer cancel(nil)
	s := &watchStream{Proxy: p, client: client, caller: c, identity: p.cfg.Callers.IdentityOf(c.token), watchers: map[int64]*watcher{}, wake: make(chan struct{}, 1)}
	s.history, s.account = p.history(), p.account(ctx)
	defer func() {
		// If the proxy is closing, report that instead of the failure of a shared watch.
		if p.ctx.Err() != nil {
			err = errStopping
		}
		for _, w := range s.watchers {
			if isUnavailable(err) && c.history == "" {
				p.dropped.add(w)
			}
			s.remove(w)
		}
	}()
	requests := receive(ctx, client, 0, func(r *pb.WatchRequest) *pb.WatchRequest { return r }, cancel)
	for err == nil {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-s.history.Done():
			err = s.leaveHistory(ctx)
		case <-s.wake:
		case r, ok := <-requests:
			switch {
			case !ok:
				requests = nil // the client sends no more requests, but its watches stay open
			case r.GetCreateRequest() != nil:
				err = s.create(ctx, r.GetCreateRequest())
			case r.GetCancelRequest() != nil:
				err = s.cancel(r.GetCancelRequest().WatchId)
			case r.GetProgressRequest() != nil:
				s.progress.queued++
			}
		}
		if err == nil {
			err = s.flush(ctx)
		}
	}
	return err
}

func (s *watchStream) idInUse(id int64) bool {
	return s.watchers[id] != nil || slices.Contains(s.compacted, id)
}

func (s *watchStream) create(ctx context.Context, r *pb.WatchCreateRequest) error {
	refuse := func(reason string) error {
		return s.send(&pb.WatchResponse{Header: s.lastHeader(), WatchId: noWatch, Created: true, Canceled: true, CancelReason: reason})
	}
	if r.WatchId != 0 && s.idInUse(r.WatchId) {
		return refuse("mvcc: duplicate watch ID provided on the WatchStream")
	}
	if !s.watches.admits(s.account) {
		s.noteRefusal(s.caller.call, tooManyWatches) //nolint:contextcheck // it reads the caller from the call
		return refuse(tooManyWatches)
	}
	w := &watcher{stream: s, id: r.WatchId, start: r.StartRevision, notify: r.ProgressNotify, topic: topic{
		identity: s.identity, key: string(r.Key), end: string(r.RangeEnd), prevKV: r.PrevKv, fragment: r.Fragment,
		noPut: slices.Contains(r.Filters, pb.WatchCreateRequest_NOPUT), noDelete: slices.Contains(r.Filters, pb.WatchCreateRequest_NODELETE),
	}}
	first, err := s.connect(ctx, w, r.StartRevision)
	if err != nil {
		return err
	}
	if !first.Canceled {
		w.began = w.next
		for free := w.id != 0; !free; s.nextID++ {
			w.id, free = s.nextID, !s.idInUse(s.nextID)
		}
		s.watchers[w.id], first.WatchId = w, w.id
		s.watches.count(s.account, 1)
		s.restartProgress()
	}
	if err := s.send(first); err != nil || first.Canceled || s.caller.history != "" || !s.dropped.resumesLostHistory(w) {
		return err
	}
	return s.end(w, lostHistory(first.Header))
}

// connect opens a separate feed for a watcher and returns the member's first response. If the
// member rejects the watch, the watcher gets no feed. If the cluster was restored or replaced,
// connect cancels the watcher and returns a nil response.
func (s *watchStream) connect(ctx context.Context, w *watcher, start int64) (first *pb.WatchResponse, err error) {
	if w.feed == nil { // a running watch may guard a lock, so only a member may refuse it
		account := s.caller.call.account() //nolint:contextcheck // the stream's context names the client
		if reason := s.watches.refusals.Try(ctx, s.caller.pacedAs(account)); reason != "" {
			return refusedWatch(reason), nil
		}
	}

	var f *feed
	w.topic.history = s.history
	reserved, err := s.reserveCatchUp(ctx, w.topic, start)
	if err != nil {
		return nil, err
	}
	err = s.caller.retry(ctx, isUnavailable, func() error {
		f, first, err = s.openFeed(ctx, s.ctx, s.caller, w.topic, start) //nolint:contextcheck // a feed outlives its first watcher
		return err
	})
	if f != nil && start <= f.storeRevision() {
		f.reserved = reserved
	} else {
		reserved.Close()
	}
	switch {
	case s.history.Err() != nil:
		if f != nil {
			f.stop(nil)
			f.endReservation()
		}
		running := w.feed != nil
		if err := s.leaveHistory(ctx); err != nil || running {
			return nil, err
		}
		return s.connect(ctx, w, start)
	case err != nil:
		return nil, err
	case f != nil:
		s.accepted = true
		s.startFeed(f, w) //nolint:contextcheck // a feed outlives its first watcher
	case authcache.IsBadToken(first.CancelReason) && s.accepted:
		return nil, errLogInAgain
	case authcache.IsBadToken(first.CancelReason) && s.caller.isAnonymous():
		first.CancelReason = s.caller.translateError(rpctypes.ErrGRPCInvalidAuthToken).Error()
		if s.caller.admission != "" {
			first.CancelReason += ": " + s.caller.admission
		}
	}
	return first, nil
}

func (s *watchStream) cancel(id int64) error {
	if !s.idInUse(id) {
		return nil
	}
	if w := s.watchers[id]; w != nil {
		s.remove(w)
	}
	s.compacted = slices.DeleteFunc(s.compacted, func(other int64) bool { return other == id })
	return s.send(&pb.WatchResponse{Header: s.lastHeader(), WatchId: id, Canceled: true})
}

func (s *watchStream) remove(w *watcher) {
	delete(s.watchers, w.id)
	s.watches.count(s.account, -1)
	s.watches.mu.Lock()
	defer s.watches.mu.Unlock()
	w.moveLocked(nil)
}

func (s *watchStream) lastHeader() *pb.ResponseHeader {
	return headerAt(s.header, s.header.GetRevision())
}

func (s *watchStream) send(r *pb.WatchResponse) error {
	if r.Header.GetRevision() > s.header.GetRevision() {
		s.header = r.Header
	}
	return s.client.SendMsg(r)
}

// flush sends the pending events of the woken watchers, and then any progress responses that have
// become ready.
func (s *watchStream) flush(ctx context.Context) error {
	if err := s.deliverWoken(); err != nil { //nolint:contextcheck // the wait ends with the client's stream
		return err
	}
	if err := s.reconnectOne(ctx); err != nil {
		return err
	}
	rev, answers := s.advanceProgress()
	for range answers {
		if err := s.send(&pb.WatchResponse{Header: headerAt(s.header, rev), WatchId: noWatch}); err != nil {
			return err
		}
	}
	return nil
}

func (s *watchStream) deliverWoken() error {
	s.watches.mu.Lock()
	woken := s.woken
	s.woken = nil
	s.watches.mu.Unlock()
	for _, w := range woken {
		if err := s.deliver(w); err != nil {
			return err
		}
	}
	return nil
}

// reconnectOne opens a new feed for the first watcher in s.stranded. The remaining stranded
// watchers are reconnected by later calls, after the buffered events have been sent.
func (s *watchStream) reconnectOne(ctx context.Context) error {
	if len(s.stranded) == 0 {
		return nil
	}
	w := s.stranded[0]
	s.stranded = s.stranded[1:]
	defer chanutil.Signal(s.wake)
	if w.feed == nil {
		return nil
	}
	first, err := s.connect(ctx, w, w.next)
	w.stranded = false
	if err == nil && first.GetCanceled() {
		return s.end(w, first)
	}
	return err
}

func (s *watchStream) deliver(w *watcher) error {
	if err := s.caller.call.wait(); err != nil {
		return err
	}
	limit := int64(math.MaxInt64)
	if s.progress.rev != 0 {
		limit = s.progress.rev
	}
	s.watches.mu.Lock()
	w.woken = false
	if w.stranded {
		s.watches.mu.Unlock()
		return nil
	}
	d := w.takeLocked(limit)
	s.watches.mu.Unlock()
	for _, b := range d.batches {
		for _, m := range b.messages(w.id, d.from, d.to) {
			if err := s.client.SendMsg(m); err != nil {
				return err
			}
		}
	}
	if len(d.batches) > 0 && d.to > s.header.GetRevision() {
		s.header = headerAt(s.header, d.to)
	}
	switch {
	case d.canceled != nil:
		return s.end(w, d.canceled)
	case d.stranded:
		w.stranded, s.stranded = true, append(s.stranded, w)
	case d.progress != nil:
		return s.send(&pb.WatchResponse{Header: d.progress, WatchId: w.id})
	}
	return nil
}

// end cancels a watcher with the reason from a member's response.
func (s *watchStream) end(w *watcher, reason *pb.WatchResponse) error {
	s.remove(w)
	if reason.CompactRevision != 0 {
		s.compacted = append(s.compacted[max(0, len(s.compacted)+1-maxCompacted):], w.id)
	}
	return s.send(&pb.WatchResponse{Header: reason.Header, WatchId: w.id, Canceled: true, CompactRevision: reason.CompactRevision, CancelReason: reason.CancelReason})
}

// restartProgress puts the progress requests that are being answered back in the queue. It is
// called when a watcher is added, because the revision in the answer must also be valid for the new
// watcher.
func (s *watchStream) restartProgress() {
	if s.progress.serving > 0 {
		s.watches.mu.Lock()
		defer s.watches.mu.Unlock()
		s.progress.queued += s.progress.serving
		s.finishProgressLocked()
	}
}

// finishProgressLocked resumes delivery of the events that were held back for a progress response.
func (s *watchStream) finishProgressLocked() {
	s.progress = progress{queued: s.progress.queued}
	for _, w := range s.watchers {
		w.wakeLocked()
	}
}

// advanceProgress returns how many progress requests can be answered now, and with which revision.
// It drops the requests if the stream has no watchers or if a watcher starts at a future revision.
// A member does the same.
func (s *watchStream) advanceProgress() (rev int64, answers int) {
	p := &s.progress
	if p.queued+p.serving == 0 || len(s.watchers) == 0 {
		*p = progress{}
		return 0, 0
	}
	s.watches.mu.Lock()
	defer s.watches.mu.Unlock()
	if p.rev == 0 && !s.chooseRevisionLocked() {
		return 0, 0
	}
	for ; len(p.behind) > 0; p.behind = p.behind[1:] {
		if w := p.behind[0]; w.feed != nil && w.next <= p.rev {
			w.feed.advanceToLocked(p.rev)
			return 0, 0
		}
	}
	rev, answers = p.rev, p.serving
	s.finishProgressLocked()
	return rev, answers
}

// chooseRevisionLocked tries to set the revision of the progress response, and reports whether it
// succeeded. Only a revision that was read from a member after the progress request arrived may be
// used.
func (s *watchStream) chooseRevisionLocked() bool {
	p := &s.progress
	// Ask a member for the revision through one watcher's feed; see startRoundLocked. Ask again if
	// that watcher has since moved to another feed.
	if p.feed == nil || p.behind[0].feed != p.feed {
		for _, w := range s.watchers {
			*p = progress{serving: p.serving + p.queued, feed: w.feed, round: w.feed.roundsStarted + 1, behind: []*watcher{w}}
			break
		}
		p.feed.roundsNeeded = p.round
		p.feed.startRoundLocked(0)
	}
	if p.feed.roundsDone < p.round {
		return false
	}
	p.rev = max(p.feed.storeRevision(), s.header.GetRevision())
	for _, w := range s.watchers {
		if w.start > p.rev {
			s.finishProgressLocked()
			return false
		}
		p.behind = append(p.behind, w)
		w.feed.advanceToLocked(p.rev)
	}
	return true
}
