package watch

import (
	"context"
	"math"

	"github.com/musterhq/muster/core/mvcc"
)

const (
	// pausedBudget limits the total bytes of live events queued on all paused streams.
	pausedBudget = 16 << 20
	// pausedAllowance is how many bytes each paused stream may queue regardless of pausedBudget.
	pausedAllowance = 16 << 10
	// freeHistory is the size up to which a batch of past events needs no memory reservation.
	freeHistory = 32 << 10
	// maxGathered limits how many events the watchers of one stream collect at a time. An event
	// counts once for each watcher that collects it.
	maxGathered = 128 << 10
	// referenceSize is the size in bytes of one element in a watcher's slice of events.
	referenceSize = 16
)

// Memory reserves memory for the batches of past events that a stream reads. Its methods are called
// by the goroutine that calls Next, without locks held.
type Memory interface {
	// Reserve waits until n bytes are available. If it fails, Stream.Next returns the error.
	Reserve(ctx context.Context, n int) error
	// Release ends the reservation.
	Release()
}

// Room is a memory budget for watchers. Its methods run with locks held and must not block.
type Room interface {
	// Take reserves n bytes and reports whether they were available.
	Take(n int) bool
	// Release returns n bytes.
	Release(n int)
}

// watcherCost estimates the memory of a watcher. Key bytes count twice, because a single-key
// watcher also stores the key as its range end.
func watcherCost(keyBytes int) int { return 512 + 2*keyBytes }

// wantsHistoryLocked reports whether the next batch of history may be read.
func (s *Stream) wantsHistoryLocked() bool {
	if s.Memory != nil {
		return s.mu.history == 0 // only one batch at a time can have a memory reservation
	}
	return s.mu.history < s.hub.historyBudget/2
}

// reserve waits until memory is available for a batch of past events. It holds no view of the store
// while it waits.
func (s *Stream) reserve(ctx context.Context, target int64, limit int) error {
	if s.Memory == nil {
		return nil
	}
	s.Sent()
	size := s.measure(s.hub.view(), target, limit)
	if size <= freeHistory {
		return nil
	}
	err := s.Memory.Reserve(ctx, size)
	s.reserved = err == nil
	return err
}

// measure returns about how many bytes readHistory would allocate.
func (s *Stream) measure(view *mvcc.View, target int64, limit int) (size int) {
	from := int64(math.MaxInt64)
	for _, w := range s.lagging {
		if w.next >= view.CompactRev() {
			from = min(from, w.next)
		}
	}
	if from > target {
		return 0
	}
	scanned, cost, gathered, rev := 0, 0, 0, from
	// Ignore the error here; readHistory will report it.
	_ = view.Events(from, target, func(ev mvcc.Event) bool {
		if ev.Rev != rev && (scanned >= maxScan || cost >= limit) {
			return false
		}
		scanned, rev = scanned+1, ev.Rev
		plain, full := 0, 0
		s.laggingByKey.visit(ev.KV.Key(), func(w *watcher) {
			if !w.wants(&ev) {
				return
			}
			form, n := &plain, len(ev.KV)+eventOverhead
			if w.prevKV {
				form, n = &full, n+len(ev.Prev)
			}
			*form, cost, gathered = n, cost+n, gathered+1
		})
		size += plain + full
		return true
	})
	return size + referenceSize*min(gathered, maxGathered)
}

// Sent reports that the last response has been sent. It releases the memory reservation if no past
// events remain queued. Only the goroutine that calls Next may call Sent.
func (s *Stream) Sent() {
	if !s.reserved {
		return
	}
	s.mu.Lock()
	s.reserved = s.mu.history > 0
	s.mu.Unlock()
	if !s.reserved {
		s.Memory.Release()
	}
}

// Pause tells the hub that the stream will not be read until Resume is called. If all paused
// streams together queue too many events, their watchers stop receiving new events and later read
// them from history. Only the goroutine that calls Next may call Pause and Resume.
func (s *Stream) Pause() {
	h := s.hub
	h.mu.Lock()
	defer h.mu.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	if h.overPaused(0, s.mu.live) {
		s.shedLocked()
	}
	s.mu.paused = true
	h.paused.Add(int64(s.mu.live))
}

// Resume ends a Pause.
func (s *Stream) Resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.mu.paused = false
	s.hub.paused.Add(-int64(s.mu.live))
}

// overPaused reports whether queuing extra more bytes would take a paused stream over its limits.
// The argument queued is the number of bytes that the stream already holds.
func (h *Hub) overPaused(queued, extra int) bool {
	return queued+extra > pausedAllowance && h.paused.Load()+int64(extra) > pausedBudget
}

// shedLocked frees memory by dropping the live events at the end of the queue. Their watchers read
// those events from history later. Events that precede a control response are kept, because that
// response tells the client that they were delivered. Hub.mu and Stream.mu must be held.
func (s *Stream) shedLocked() {
	q := &s.mu.queue
	for e := q.last(); e != nil && e.kind == kindLive; e = q.last() {
		next := e.events[0].Rev
		if e.w.synced {
			s.hub.demoteLocked(e.w, next)
		} else {
			e.w.next = next
		}
		e.w.open = 0
		s.uncountLocked(e)
		q.dropLast()
	}
	size := minRing
	for size < q.n {
		size *= 2
	}
	q.resize(size)
}
