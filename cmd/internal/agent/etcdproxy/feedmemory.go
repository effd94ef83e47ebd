package etcdproxy

import (
	"context"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/limit/budget/grpcbudget"
	"github.com/musterhq/muster/internal/protocol/relaylimit"
)

// This file keeps the feeds (upstream watches) within the memory budget. A feed can always release
// its memory, because its watchers can read the same events from a member again.

const (
	// feedUnit is the step in which a feed's buffered events are charged to the budget. Charging in
	// steps means that most events do not need the budget's lock.
	feedUnit = 16 << 10
	// maxPause is the longest that a feed leaves its stream unread. An unread stream makes the
	// member buffer data on a connection that all callers share.
	maxPause = time.Second
	// maxConcurrentProbes limits the concurrent calls of hasLargeBacklog. Each call makes a member
	// build a batch of events, only so that the proxy can learn the batch's size.
	maxConcurrentProbes = 4
	// catchUpCost is the number of bytes reserved for the first events of a watch that starts at a
	// past revision.
	catchUpCost = 2 << 20
)

// chargeLocked sets how many bytes of the memory budget the feed uses.
func (f *feed) chargeLocked(size int) {
	if len(f.watchers) == 0 {
		size = 0
	}
	size -= size % feedUnit
	if size > 0 && f.hold == nil {
		f.hold = f.hub.budget.Open(f.account, f.evict)
	}
	if size > f.charged {
		f.hold.Charge(size - f.charged)
	} else if size < f.charged {
		f.hold.Release(f.charged - size)
	}
	f.charged = size
}

// evict drops the feed's buffered events. A watcher that has not received them yet gets a new feed
// when its client resumes reading.
func (f *feed) evict() {
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	f.hold.Close()
	f.log, f.base, f.hold, f.charged = nil, f.upto+1, nil, 0
	if f.paused {
		f.endLocked(context.Canceled)
	}
}

// awaitResume waits until a watcher has taken events from the paused feed. It ends the feed if the
// wait exceeds maxPause.
func (f *feed) awaitResume() {
	select {
	case <-f.resume:
	case <-time.After(maxPause):
		f.hub.mu.Lock()
		defer f.hub.mu.Unlock()
		f.endLocked(context.Canceled)
	}
}

// reserveCatchUp reserves memory for the past events of a watch that begins at revision start,
// waiting if necessary. It returns nil if the events need no reservation.
func (s *watchStream) reserveCatchUp(ctx context.Context, t topic, start int64) (*budget.Hold, error) {
	if start <= 0 || s.watches.budget == nil {
		return nil, nil
	}
	if stats := s.watches.budget.Stats(); stats.Used >= stats.Limit/2 && !s.hasLargeBacklog(ctx, t, start) {
		return nil, nil
	}
	hold := s.watches.budget.Open(s.caller.call.account(), nil) //nolint:contextcheck // the stream's context names the client
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	granted := make(chan struct{})
	go func() {
		for ctx.Err() == nil { // keep trying: etcd's clients never retry a rejected watch
			if hold.Acquire(ctx, catchUpCost) == nil {
				close(granted)
				return
			}
		}
	}()
	for {
		var err error
		select {
		case <-granted:
			return hold, nil
		case <-ctx.Done():
			err = context.Cause(ctx)
		case <-s.wake: // keep delivering events, which may free the memory that this call waits for
			err = s.deliverWoken() //nolint:contextcheck // the wait ends with the client's stream
		}
		if err != nil {
			hold.Close()
			return nil, err
		}
	}
}

// reserveAnnounced reserves memory for a batch of events whose size a member has announced. It
// waits only briefly. If it fails, the feed must end, and the feed's watchers catch up on new
// feeds.
func (f *feed) reserveAnnounced(notice *pb.WatchResponse) error {
	if f.reserved != nil {
		return nil
	}
	const copies = 2 // the events are held in both encoded and decoded form
	ctx, cancel := context.WithTimeout(f.stream.Context(), maxPause)
	defer cancel()
	f.reserved = f.hub.budget.Open(f.account, nil)
	if f.hub.waitlist.Acquire(ctx, f.account, f.reserved, copies*int(notice.CompactRevision)) == nil {
		return nil
	}
	f.hub.mu.Lock()
	defer f.hub.mu.Unlock()
	// Advance the feed, so that its watchers do not resume at an older revision that may have been
	// compacted.
	f.upto = max(f.upto, notice.Header.GetRevision())
	return context.Canceled
}

func (f *feed) endReservation() {
	f.reserved.Close()
	f.reserved = nil
}

// hasLargeBacklog reports whether a watch that begins at revision start would receive its first
// events in a large message. It finds out by opening a temporary watch that accepts only small
// messages.
func (s *watchStream) hasLargeBacklog(ctx context.Context, t topic, start int64) bool {
	account := s.caller.call.account() //nolint:contextcheck // the stream's context names the client
	leave, err := s.probing.Enter(ctx, account)
	if err != nil {
		return true // the caller notices that ctx has ended
	}
	defer leave()
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	f, _, _ := s.openFeed(ctx, relaylimit.SmallOnly(ctx), s.caller, t, start)
	if f == nil { // opening the actual watch will report the error
		return false
	}
	defer f.stop(nil)
	for delay := time.Duration(0); start <= f.storeRevision(); delay = progressRetryDelay {
		time.AfterFunc(delay, f.requestProgress)
		var m raw
		r := new(pb.WatchResponse)
		if err := f.stream.RecvMsg(&m); err != nil || proto.Unmarshal(m, r) != nil || !r.Created {
			return relaylimit.Rejected(err) || r.WatchId == grpcbudget.AnnouncementID
		}
	}
	return false
}
