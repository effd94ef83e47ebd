package watch

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/simbug"
)

// maxScan is how many past events one batch scans, whether or not they match a watcher. It bounds
// how long a view is held and how long a cancellation goes unnoticed.
const maxScan = 4096

// takeOverLocked updates s.lagging: it adds the watchers that have fallen behind, and removes those
// that were canceled. Only the reader goroutine calls it.
func (s *Stream) takeOverLocked() {
	for _, w := range s.mu.fallen {
		if !w.canceled {
			s.laggingByKey.add(w)
			s.lagging = append(s.lagging, w)
		}
	}
	clear(s.mu.fallen)
	s.mu.fallen = s.mu.fallen[:0]
	if len(s.mu.dropped) == 0 {
		return
	}
	for _, w := range s.mu.dropped {
		if w.bucket != nil {
			s.laggingByKey.remove(w)
		}
	}
	s.lagging = slices.DeleteFunc(s.lagging, func(w *watcher) bool { return w.canceled })
	s.mu.dropped = nil
}

// catchUp reads one batch of past events for the watchers that are behind. The batch holds about
// "limit" bytes, but always at least one whole revision. A single scan serves all these watchers,
// starting at the oldest revision that any of them needs.
//
// A watcher that reaches the hub's revision is added to the hub's index, and then receives live
// events. The package documentation explains why no event is lost or repeated.
func (s *Stream) catchUp(ctx context.Context, limit int) error {
	if len(s.lagging) == 0 {
		return nil
	}
	target := s.hub.Rev() // must be loaded before the view; see the package documentation
	if err := s.reserve(ctx, target, limit); err != nil {
		return err
	}
	view := s.hub.view()
	if view.Rev() < target {
		panic(fmt.Sprintf("watch: the view is at revision %d, but the hub is at revision %d: publish the view before calling Notify or Reset", view.Rev(), target))
	}
	compacted := view.CompactRev()
	if simbug.On(simbug.CancelEarly) {
		compacted += 3
	}
	s.cancelCompacted(compacted)
	from := int64(math.MaxInt64)
	for _, w := range s.lagging {
		from = min(from, w.next)
	}
	to := target
	if from <= target { // false if no remaining watcher needs an event up to target
		if simbug.On(simbug.CatchUpGap) {
			from++
		}
		var err error
		if to, err = s.readHistory(view, from, target, limit); err != nil {
			return fmt.Errorf("watch: cannot read the events of revisions %d to %d: %w", from, target, err)
		}
		to = s.queueHistory(to)
	}
	if simbug.On(simbug.JoinGap) {
		to = target
	}
	if to == target {
		s.markSynced(target)
	}
	return nil
}

// cancelCompacted cancels the watchers whose next event may have been compacted.
func (s *Stream) cancelCompacted(compactRev int64) {
	if !slices.ContainsFunc(s.lagging, func(w *watcher) bool { return w.next < compactRev }) {
		return
	}
	canceled := 0
	s.hub.mu.Lock()
	s.mu.Lock()
	slices.SortFunc(s.lagging, func(a, b *watcher) int { return cmp.Compare(a.id, b.id) })
	for _, w := range s.lagging {
		if w.next >= compactRev || w.canceled || s.mu.closed {
			continue
		}
		canceled++
		s.removeLocked(w)
		s.controlLocked(nil, Response{WatchID: w.id, CompactRev: compactRev, Canceled: true})
		if len(s.mu.compacted) == maxCompacted {
			s.mu.compacted = slices.Delete(s.mu.compacted, 0, 1)
		}
		s.mu.compacted = append(s.mu.compacted, w.id)
	}
	s.takeOverLocked()
	s.mu.Unlock()
	s.hub.mu.Unlock()
	s.hub.log.Debug("canceled watchers because the revisions they need have been compacted", "compact_revision", compactRev, "watchers", canceled)
}

// readHistory collects the events of the revisions in [from, target], and returns the last revision
// that it read. It may stop before target, but never within a revision.
func (s *Stream) readHistory(view *mvcc.View, from, target int64, limit int) (to int64, err error) {
	scanned, cost, gathered, rev := 0, 0, 0, from
	to = target
	err = view.Events(from, target, func(ev mvcc.Event) bool {
		if ev.Rev != rev {
			if scanned >= maxScan || cost >= limit {
				to = ev.Rev - 1
				return false
			}
			rev = ev.Rev
		}
		scanned++
		s.event = ev
		s.encoder = encoder{ev: &s.event}
		s.laggingByKey.visit(ev.KV.Key(), func(w *watcher) {
			w.quietAfter = max(w.quietAfter, ev.Rev)
			if w.overflow != 0 || !w.wants(&s.event) {
				return
			}
			gathered++
			before := w.cost
			if w.collect(&s.encoder, math.MaxInt) {
				s.touched = append(s.touched, w)
			}
			cost += w.cost - before
		})
		if gathered > maxGathered {
			s.postponeHalf(rev)
			gathered = maxGathered / 2
		}
		return true
	})
	s.event, s.encoder = mvcc.Event{}, encoder{} // do not keep the view's memory alive
	return to, err
}

// postponeHalf limits the memory that a batch uses. It picks half of the watchers, and postpones
// their events from revision rev onward to a later batch. It divides the work by watcher because
// the events that one watcher gets for one revision must stay in the same batch.
func (s *Stream) postponeHalf(rev int64) {
	keep := false
	for _, w := range s.touched {
		if w.overflow != 0 {
			continue
		}
		if keep = !keep; !keep {
			w.overflow = rev
			earlier, _ := w.take()
			w.collected, w.overflow = append([]*Encoded(nil), earlier...), rev
		}
	}
}

// queueHistory queues the events that were collected, up to revision upTo. The last response for
// each watcher carries the revision that this watcher has reached. queueHistory returns the highest
// revision that all of the watchers have reached.
func (s *Stream) queueHistory(upTo int64) (all int64) {
	for _, w := range s.lagging {
		w.next = max(w.next, upTo+1)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	queued, all := 0, upTo
	for _, w := range s.touched {
		evs, postponed := w.take()
		to := upTo
		if postponed != 0 {
			w.next, to = postponed, postponed-1
			all = min(all, to)
		}
		if w.canceled || s.mu.closed {
			continue
		}
		queued += len(evs)
		// Stop appending to the watcher's earlier queue entry, to keep its events in order.
		w.open = 0
		for len(evs) > 0 {
			e := entry{w: w, kind: kindHistory, rev: to, cost: entryOverhead}
			n := 0
			for n < len(evs) {
				m, cost := firstRevision(evs[n:])
				if n > 0 && e.cost+cost > maxResponse {
					e.rev = evs[n-1].Rev
					break
				}
				n, e.cost = n+m, e.cost+cost
			}
			e.events, evs = evs[:n:n], evs[n:]
			s.mu.queue.push(e)
			s.mu.history += e.cost
		}
	}
	clear(s.touched)
	s.touched = s.touched[:0]
	s.hub.pending.Add(int64(queued))
	s.hub.events.Add(uint64(queued))
	return all
}

// markSynced moves the watchers in s.lagging into the hub's index, so that they receive live
// events. All their events up to the revision "target" must already be queued. markSynced stops
// early if the hub advances past that revision.
func (s *Stream) markSynced(target int64) {
	h := s.hub
	for len(s.lagging) > 0 {
		part := s.lagging[:min(lockBatch, len(s.lagging))]
		h.mu.Lock()
		if simbug.On(simbug.JoinGap) {
			target = h.Rev()
		}
		if h.Rev() != target {
			h.mu.Unlock()
			return
		}
		s.mu.Lock()
		for _, w := range part {
			s.laggingByKey.remove(w)
			if w.canceled || s.mu.closed {
				continue
			}
			h.syncLocked(w)
			w.bucket.quietAfter = min(w.bucket.quietAfter, w.quietAfter)
			s.mu.behind--
			h.behind.Add(-1)
		}
		s.mu.Unlock()
		h.mu.Unlock()
		clear(part)
		s.lagging = s.lagging[len(part):]
	}
	s.lagging = nil
}
