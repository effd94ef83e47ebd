package watch

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/simbug"
)

// A Stream holds one client's watchers and their pending responses.
//
// Watch, Cancel, RequestProgress, Tick and Refuse queue responses without blocking. Call Admit
// before each client request to apply backpressure to a client that does not read its responses.
type Stream struct {
	// Client names the client in Hub.Backlogs. It must be set before the first Watch.
	Client string
	// Memory, if not nil, tracks the memory of the past events that the stream reads. It must be
	// set before the first call to Next.
	Memory Memory
	// Room, if not nil, is the memory budget for the stream's watchers. It must be set before the
	// first Watch.
	Room Room

	hub      *Hub
	slot     int  // index in Hub.mu.streams, guarded by Hub.mu
	internal bool // see ExcludeFromStats; guarded by Hub.mu

	gathered int // events collected by the current Notify; guarded by Hub.mu

	wake chan struct{} // signaled when a response may be available
	// controlsFreed is signaled when the number of queued control responses drops below
	// maxControls.
	controlsFreed chan struct{}

	mu struct {
		sync.Mutex
		watchers map[int64]*watcher
		nextID   int64
		closed   bool

		queue    queue
		barrier  uint64 // queue entries up to this sequence number accept no more events
		live     int    // total cost of the queue entries that hold live events
		history  int    // cost of queued history entries
		controls int    // queued control entries

		behind  int        // watchers that aren't synced
		fallen  []*watcher // watchers that fell behind; later moved to the lagging list
		dropped []*watcher // watchers that were canceled while catching up

		compacted []int64 // IDs of the watchers that a compaction recently canceled

		waiting bool // the reader is blocked on the wake channel
		paused  bool // see Pause
	}

	// The remaining fields are owned by the goroutine that calls Next.
	lagging      []*watcher // watchers that are catching up
	laggingByKey group      // the watchers in the lagging slice, indexed by key
	touched      []*watcher // scratch space for a history batch
	event        mvcc.Event // scratch space
	encoder      encoder    // scratch space
	reserved     bool       // the stream holds a reservation in its memory budget
}

// maxControls is how many control responses may be queued before Admit blocks.
const maxControls = 256

// maxCompacted limits how many watch IDs a stream remembers after a compaction has canceled those
// watchers.
const maxCompacted = 256

// lockBatch is how many watchers a bulk operation handles each time it locks Hub.mu. The limit
// keeps the operation from starving the applier.
const lockBatch = 512

// NewStream opens a stream. If the hub is closed, the returned stream is already closed.
func (h *Hub) NewStream() *Stream {
	s := &Stream{hub: h, wake: make(chan struct{}, 1), controlsFreed: make(chan struct{}, 1)}
	s.mu.watchers = make(map[int64]*watcher)
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.closed = h.mu.closed
	if !s.mu.closed {
		s.slot = len(h.mu.streams)
		h.mu.streams = append(h.mu.streams, s)
	}
	return s
}

// ExcludeFromStats marks the stream as internal, so that Stats counts neither it nor its watchers.
// It must be called before the first Watch.
func (s *Stream) ExcludeFromStats() {
	s.hub.mu.Lock()
	defer s.hub.mu.Unlock()
	s.internal = true
	s.hub.mu.internal.streams++
}

// Watch registers a watcher and queues a Created response. If the request is refused, that response
// also has Canceled and Err set.
func (s *Stream) Watch(r Request) {
	if len(r.Key) == 0 {
		r.Key = []byte{0}
	}
	fromKey := len(r.End) == 1 && r.End[0] == 0
	h := s.hub
	kept := r.StartRev > 0 && r.StartRev >= h.view().CompactRev()
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	switch {
	case r.StartRev < 0:
		s.refuseLocked(ErrNegativeRevision)
		return
	case len(r.End) > 0 && !fromKey && bytes.Compare(r.Key, r.End) >= 0:
		s.refuseLocked(ErrEmptyRange)
		return
	case r.ID != 0 && s.takenLocked(r.ID):
		s.refuseLocked(ErrDuplicateID)
		return
	case !h.admitsLocked(r.Owner, len(r.Key)+len(r.End)):
		s.refuseLocked(ErrTooManyWatchers)
		return
	case s.Room != nil && !s.Room.Take(watcherCost(len(r.Key)+len(r.End))):
		s.refuseLocked(ErrNoRoom)
		return
	}
	if r.ID == 0 {
		r.ID = s.freeIDLocked()
	}
	rev := h.rev.Load()
	w := &watcher{
		stream: s, id: r.ID, keys: interval.Of(r.Key, r.End), keyBytes: len(r.Key) + len(r.End), next: r.StartRev,
		start: r.StartRev, prevKV: r.PrevKV, progress: r.Progress, fragment: r.Fragment, noPut: r.NoPut, noDelete: r.NoDelete,
	}
	s.mu.watchers[w.id] = w
	h.mu.watchers++
	if s.internal {
		h.mu.internal.watchers++
	}
	h.mu.keyBytes += w.keyBytes
	w.owner = h.addOwnedLocked(r.Owner, w.keyBytes)
	s.controlLocked(nil, Response{WatchID: w.id, Rev: rev, Created: true})
	if r.StartRev == 0 || r.StartRev > rev || kept && h.isQuietLocked(w) {
		w.next = max(r.StartRev, rev+1)
		if simbug.On(simbug.FutureGetsOld) {
			w.next = rev + 1
		}
		h.syncLocked(w)
		return
	}
	s.fallBehindLocked(w)
}

func (s *Stream) freeIDLocked() int64 {
	for s.takenLocked(s.mu.nextID) {
		s.mu.nextID++
	}
	s.mu.nextID++
	return s.mu.nextID - 1
}

// takenLocked reports whether a watch ID is in use. If a compaction canceled a watcher, its ID
// stays in use until the client cancels it too. Otherwise a cancel request in flight could hit a
// new watcher with the same ID.
func (s *Stream) takenLocked(id int64) bool {
	return s.mu.watchers[id] != nil || slices.Contains(s.mu.compacted, id)
}

// Refuse answers a watch request that the caller has rejected. It queues a response that has
// Created and Canceled set and carries err.
func (s *Stream) Refuse(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.mu.closed {
		s.refuseLocked(err)
	}
}

func (s *Stream) refuseLocked(err error) {
	s.controlLocked(nil, Response{WatchID: InvalidID, Rev: s.hub.Rev(), Created: true, Canceled: true, Err: err})
}

// Cancel removes a watcher and queues a Canceled response after its pending events. An unknown ID
// is ignored. The pending events must still be delivered, because a progress response in the queue
// may already promise them to the client.
//
// If a compaction has already canceled the watcher, Cancel queues a second Canceled response. The
// etcd client needs it, because it tracks the watcher until its own cancel request is answered.
func (s *Stream) Cancel(id int64) {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	if w := s.mu.watchers[id]; w != nil {
		s.removeLocked(w)
	} else if i := slices.Index(s.mu.compacted, id); i >= 0 {
		s.mu.compacted = slices.Delete(s.mu.compacted, i, i+1)
	} else {
		return
	}
	s.controlLocked(nil, Response{WatchID: id, Rev: h.Rev(), Canceled: true})
}

// Revoke calls the given function with each watcher's key range. If the function returns an error,
// the watcher is canceled and gets a Canceled response with that error. Its queued events are
// dropped, because they may be newer than the permission change. Revoke returns the IDs of the
// canceled watchers.
func (s *Stream) Revoke(allowed func(interval.Range) error) (ended []int64) {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.sortedLocked() {
		if err := allowed(w.keys); err != nil {
			w.revoked = true
			s.removeLocked(w)
			s.controlLocked(nil, Response{WatchID: w.id, Rev: h.Rev(), Canceled: true, Err: err})
			ended = append(ended, w.id)
		}
	}
	return ended
}

// removeLocked unregisters w. Hub.mu and Stream.mu must be held.
func (s *Stream) removeLocked(w *watcher) {
	h := s.hub
	delete(s.mu.watchers, w.id)
	h.mu.watchers--
	if s.internal {
		h.mu.internal.watchers--
	}
	h.mu.keyBytes -= w.keyBytes
	h.removeOwnedLocked(w.owner, w.keyBytes)
	if s.Room != nil {
		s.Room.Release(watcherCost(w.keyBytes))
	}
	w.canceled = true
	if simbug.On(simbug.AfterCancel) && w.synced {
		return
	}
	if w.synced {
		w.synced = false
		h.mu.synced.remove(w)
		return
	}
	s.mu.behind--
	h.behind.Add(-1)
	s.mu.dropped = append(s.mu.dropped, w)
}

// RequestProgress queues a progress response with watch ID -1, which applies to the whole stream.
// It does so only if the stream has at least one watcher, and every watcher is synced and past its
// start revision.
func (s *Stream) RequestProgress() {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	rev := h.Rev()
	behind := s.mu.behind
	if simbug.On(simbug.ProgressAhead) {
		behind = 0
	}
	if s.mu.closed || behind > 0 || len(s.mu.watchers) == 0 {
		return
	}
	for _, w := range s.mu.watchers {
		if w.start > rev {
			return
		}
	}
	s.controlLocked(nil, Response{WatchID: InvalidID, Rev: rev})
}

// Tick queues a progress response for each watcher that requested progress notifications, is
// synced, and was sent no events since the last Tick.
func (s *Stream) Tick() {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return
	}
	rev := h.Rev()
	for _, w := range s.sortedLocked() {
		if !w.progress {
			continue
		}
		// Queue at most one notification per watcher. Otherwise, if the client stops reading, the
		// queue would grow by one notification per interval.
		if !w.sent && !w.ticked && w.synced && w.start <= rev {
			w.ticked = true
			s.controlLocked(w, Response{WatchID: w.id, Rev: rev})
		}
		w.sent = false
	}
}

func (s *Stream) sortedLocked() []*watcher {
	ws := make([]*watcher, 0, len(s.mu.watchers))
	for _, w := range s.mu.watchers {
		ws = append(ws, w)
	}
	slices.SortFunc(ws, func(a, b *watcher) int { return cmp.Compare(a.id, b.id) })
	return ws
}

// controlLocked queues a control response, which is a response without events. It is delivered
// after all events queued so far and before all later ones. The argument w is nil unless the
// response comes from Tick.
func (s *Stream) controlLocked(w *watcher, r Response) {
	s.mu.barrier = s.mu.queue.push(entry{kind: kindControl, w: w, ctl: &r})
	s.mu.controls++
	s.wakeLocked()
}

// queueLiveLocked appends one revision's events to w's last queue entry. It starts a new entry if
// the last one accepts no more events or would become too large.
func (s *Stream) queueLiveLocked(w *watcher, evs []*Encoded, cost int) {
	rev := evs[len(evs)-1].Rev
	if w.open > s.mu.barrier {
		if e := s.mu.queue.at(w.open); e != nil && e.cost+cost <= maxResponse {
			e.events = append(e.events, evs...)
			e.cost += cost
			e.rev = rev
			s.mu.live += cost
			return
		}
	}
	cost += entryOverhead
	w.open = s.mu.queue.push(entry{w: w, events: evs, cost: cost, rev: rev})
	s.mu.live += cost
}

// maxResponse is the size in bytes above which no further revision is added to a response. By
// default, gRPC clients reject messages over 4 MiB.
const maxResponse = 1 << 20

// fallBehindLocked marks w as having fallen behind, so that the stream's reader goroutine fetches
// the missed events for it. The watcher must not be in any group.
func (s *Stream) fallBehindLocked(w *watcher) {
	w.synced, w.quietAfter = false, w.next-1
	s.mu.fallen = append(s.mu.fallen, w)
	s.mu.behind++
	s.hub.behind.Add(1)
	s.wakeLocked()
}

func (s *Stream) wakeLocked() {
	if s.mu.waiting {
		s.mu.waiting = false
		chanutil.Signal(s.wake)
	}
}

// Admit waits until the stream's queue can accept the response to one more request.
func (s *Stream) Admit(ctx context.Context) error {
	for {
		s.mu.Lock()
		full, closed := s.mu.controls >= maxControls, s.mu.closed
		s.mu.Unlock()
		switch {
		case closed:
			return ErrClosed
		case !full:
			return nil
		}
		select {
		case <-s.controlsFreed:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// Next waits for the next response. It returns ErrClosed once the stream or its hub is closed, and
// ctx's error if ctx ends. It must not be called concurrently.
func (s *Stream) Next(ctx context.Context) (Response, error) {
	for {
		r, ok, err := s.poll(ctx, true)
		if ok || err != nil {
			return r, err
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return Response{}, ctx.Err()
		}
	}
}

// Poll is like Next but does not wait. ok reports whether there was a response.
func (s *Stream) Poll(ctx context.Context) (r Response, ok bool, err error) {
	return s.poll(ctx, false)
}

func (s *Stream) poll(ctx context.Context, wait bool) (Response, bool, error) {
	for {
		if err := ctx.Err(); err != nil {
			return Response{}, false, err
		}
		s.mu.Lock()
		if s.mu.closed {
			s.mu.Unlock()
			return Response{}, false, ErrClosed
		}
		// Alternate between history batches and live events, so that neither starves the other.
		if (s.mu.behind > 0 || len(s.mu.dropped) > 0) && s.wantsHistoryLocked() {
			limit := s.hub.historyBudget - s.mu.history
			s.takeOverLocked()
			s.mu.Unlock()
			if err := s.catchUp(ctx, limit); err != nil {
				return Response{}, false, err
			}
			s.mu.Lock()
		}
		r, ok := s.popLocked()
		more := s.mu.behind > 0
		s.mu.waiting = wait && !ok && !more
		s.mu.Unlock()
		if !ok {
			s.Sent()
		}
		if ok || !more {
			return r, ok, nil
		}
	}
}

func (s *Stream) popLocked() (Response, bool) {
	for s.mu.queue.n > 0 {
		e := s.mu.queue.pop()
		if e.kind == kindControl {
			if e.w != nil {
				e.w.ticked = false
			}
			if s.mu.controls--; s.mu.controls == maxControls-1 {
				chanutil.Signal(s.controlsFreed)
			}
			return *e.ctl, true
		}
		s.uncountLocked(&e)
		if !e.w.revoked {
			e.w.sent = true
			return Response{WatchID: e.w.id, Rev: e.rev, Fragment: e.w.fragment, Events: e.events}, true
		}
	}
	return Response{}, false
}

// uncountLocked subtracts a dequeued entry from the budgets.
func (s *Stream) uncountLocked(e *entry) {
	if e.kind == kindHistory {
		s.mu.history -= e.cost
	} else {
		s.mu.live -= e.cost
	}
	s.hub.pending.Add(-int64(len(e.events)))
}

// Close closes the stream and drops its queued responses. Next then returns ErrClosed.
func (s *Stream) Close() {
	h := s.hub
	s.mu.Lock()
	if s.mu.closed {
		s.mu.Unlock()
		return
	}
	s.mu.closed = true
	for s.mu.queue.n > 0 {
		h.pending.Add(-int64(len(s.mu.queue.pop().events)))
	}
	watchers := s.sortedLocked()
	s.wakeLocked()
	chanutil.Signal(s.controlsFreed)
	s.mu.Unlock()

	for part := range slices.Chunk(watchers, lockBatch) {
		h.closeTurn <- struct{}{}
		h.mu.Lock()
		s.mu.Lock()
		for _, w := range part {
			s.removeLocked(w)
		}
		s.mu.Unlock()
		h.mu.Unlock()
		<-h.closeTurn
	}
	h.mu.Lock()
	last := len(h.mu.streams) - 1
	moved := h.mu.streams[last]
	h.mu.streams[s.slot], moved.slot = moved, s.slot
	h.mu.streams[last] = nil
	h.mu.streams = h.mu.streams[:last]
	if s.internal {
		h.mu.internal.streams--
	}
	h.mu.Unlock()
}
