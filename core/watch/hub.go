package watch

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/simbug"
)

// Errors returned by a Stream or reported in Response.Err.
var (
	ErrClosed           = errors.New("watch stream is closed: open a new one")
	ErrNegativeRevision = errors.New("start revision is negative: use a positive revision, or 0 to start at the current revision")
	ErrDuplicateID      = errors.New("watch id is in use on this stream: cancel the existing watch first, or let the server choose an ID")
	ErrEmptyRange       = errors.New("watched range is empty: the range end must be greater than the start key")
	ErrTooManyWatchers  = errors.New("this member has reached its watcher limit: watch ranges instead of single keys, or raise the limit")
	ErrNoRoom           = errors.New("this member has reached its watcher limit: " +
		"this client has used up its share of the member's memory limit: " +
		"watch ranges instead of single keys, or give the member more memory")
)

const (
	defaultStreamBudget = 4 << 20
	minStreamBudget     = 4 << 10
	defaultMaxWatchers  = 1 << 20

	// keyBytesPerWatcher is how many bytes a watcher's key and range end may take together,
	// averaged over all watchers.
	keyBytesPerWatcher = 256
)

// Config configures a Hub. The zero value is valid.
type Config struct {
	Logger *slog.Logger // nil discards logs

	// StreamBudget limits the size in bytes of the undelivered events in one stream. The default is
	// 4 MiB and the minimum is 4 KiB.
	//
	// Three quarters of the budget are for live events, which come from Notify. When that part is
	// full, watchers fall behind and later read the events from history. The last quarter is for
	// one batch of such events.
	StreamBudget int

	// MaxWatchers limits the number of watchers in the hub. The default is 1,048,576. Once the
	// limit is reached, an owner (see Request.Owner) that has only a few watchers may still add
	// more, up to a total of 9/8 of the limit. This keeps one owner from locking out the others.
	MaxWatchers int
}

// Stats is a snapshot of the hub's gauges and counters. Streams and Watchers omit internal streams;
// see Stream.ExcludeFromStats.
type Stats struct {
	Streams       int64
	Watchers      int64
	Behind        int64  // watchers reading history ("slow" in etcd's metrics)
	PendingEvents int64  // events queued and not yet read
	Events        uint64 // total events queued, counted once per watcher
	Demotions     uint64 // times a watcher fell behind
}

// A Hub distributes events to watchers. See the package documentation for its invariants.
type Hub struct {
	view          func() *mvcc.View
	log           *slog.Logger
	liveBudget    int // each stream's queue limit for new events from Notify
	historyBudget int // each stream's queue limit for past events read from history
	maxWatchers   int

	rev atomic.Int64 // written under mu

	// closeTurn lets one closing stream at a time compete for mu. When a connection with many
	// streams ends, the applier would otherwise wait behind a batch of each.
	closeTurn chan struct{}

	mu struct {
		sync.Mutex
		synced   group
		streams  []*Stream
		watchers int                             // number of watchers, whether synced or behind
		keyBytes int                             // total size of the watchers' keys and range ends
		internal struct{ streams, watchers int } // excluded from Stats
		owners   map[string]*owner
		closed   bool
		touched  []*watcher // scratch space for Notify
		encoder  encoder    // scratch space for Notify
	}

	pending   atomic.Int64
	events    atomic.Uint64
	demotions atomic.Uint64
	behind    atomic.Int64
	paused    atomic.Int64 // total memory of the live events queued on paused streams
}

// NewHub returns a hub for a store at revision rev. The function view must return the store's
// latest published view, including every revision passed to Notify or Reset. It is called without
// locks held.
func NewHub(rev int64, view func() *mvcc.View, cfg Config) *Hub {
	cfg.Logger = cmp.Or(cfg.Logger, slog.New(slog.DiscardHandler))
	cfg.StreamBudget = max(cmp.Or(cfg.StreamBudget, defaultStreamBudget), minStreamBudget)
	cfg.MaxWatchers = cmp.Or(cfg.MaxWatchers, defaultMaxWatchers)
	h := &Hub{
		view:          view,
		log:           cfg.Logger,
		historyBudget: cfg.StreamBudget / 4,
		liveBudget:    cfg.StreamBudget - cfg.StreamBudget/4,
		maxWatchers:   cfg.MaxWatchers,
		closeTurn:     make(chan struct{}, 1),
	}
	h.rev.Store(rev)
	return h
}

// Rev returns the revision up to which the hub has been notified.
func (h *Hub) Rev() int64 { return h.rev.Load() }

// Notify queues events for their watchers and advances the hub's revision to rev. Call it after
// publishing the view that holds the events. The events must be in revision order, and their
// revisions must be above the hub's revision and at most rev. Notify never waits for a stream and
// does not retain the slice.
func (h *Hub) Notify(rev int64, events []mvcc.Event) {
	h.mu.Lock()
	defer h.mu.Unlock()
	last := h.rev.Load()
	if rev < last || len(events) > 0 && (events[0].Rev <= last || events[len(events)-1].Rev > rev) {
		panic(fmt.Sprintf("watch: Notify called with revision %d (%d events), but the hub is at revision %d: each revision must be reported once, in order", rev, len(events), last))
	}
	if h.mu.synced.size > 0 {
		h.fanOutLocked(events)
	}
	h.rev.Store(rev)
}

func (h *Hub) fanOutLocked(events []mvcc.Event) {
	touched := h.mu.touched[:0]
	for i := range events {
		ev := &events[i]
		h.mu.encoder = encoder{ev: ev}
		h.mu.synced.visit(ev.KV.Key(), func(w *watcher) {
			w.bucket.quietAfter = ev.Rev
			if !w.wants(ev) {
				return
			}
			limit := h.liveBudget
			if w.stream.gathered++; w.stream.gathered > maxGathered {
				limit = 0
			}
			if w.collect(&h.mu.encoder, limit) {
				touched = append(touched, w)
			}
		})
	}
	h.mu.encoder = encoder{} // drop the encoder's references to the store's memory
	queued := 0
	for _, w := range touched {
		queued += h.deliverLocked(w)
	}
	h.pending.Add(int64(queued))
	h.events.Add(uint64(queued))
	clear(touched)
	h.mu.touched = touched[:0]
	if cap(touched) > 1<<16 {
		h.mu.touched = nil
	}
}

// deliverLocked moves the events that w has collected to its stream's queue. It queues only whole
// revisions, as many as fit in the stream's budget. If some do not fit, w falls behind and must
// read them from history.
func (h *Hub) deliverLocked(w *watcher) (queued int) {
	evs, overflow := w.take()
	s := w.stream
	s.gathered = 0
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.mu.closed {
		return 0 // the stream is closed; Close is still removing its watchers
	}
	for len(evs) > 0 {
		n, cost := firstRevision(evs)
		if s.mu.live+cost > h.liveBudget || s.mu.paused && h.overPaused(s.mu.live, cost) {
			overflow = evs[0].Rev
			if simbug.On(simbug.OverflowGap) {
				overflow++
			}
			break
		}
		before := s.mu.live
		s.queueLiveLocked(w, evs[:n:n], cost)
		if s.mu.paused {
			h.paused.Add(int64(s.mu.live - before))
		}
		queued += n
		evs = evs[n:]
	}
	if overflow != 0 {
		h.demoteLocked(w, overflow)
	}
	s.wakeLocked()
	return queued
}

// syncLocked adds w to the index, so that it receives live events. Hub.mu and Stream.mu must be held.
func (h *Hub) syncLocked(w *watcher) {
	w.synced = true
	h.mu.synced.add(w)
	if len(w.bucket.members) == 1 {
		w.bucket.quietAfter = h.Rev()
	}
}

// isQuietLocked reports whether other watchers show that w's keys have had no event since w's start.
// After a member has failed, each of its clients would otherwise scan the same history for nothing.
func (h *Hub) isQuietLocked(w *watcher) bool {
	b := h.mu.synced.find(w.keys)
	return b != nil && w.start > b.quietAfter
}

// demoteLocked removes w from the index, so that its stream reads past events starting at the given
// revision. Hub.mu and Stream.mu must be held.
func (h *Hub) demoteLocked(w *watcher, next int64) {
	h.mu.synced.remove(w)
	w.next = next
	h.demotions.Add(1)
	w.stream.fallBehindLocked(w)
}

// Reset tells the hub that the store was replaced by a checkpoint at revision rev. This skips
// revisions whose events the hub never received. Watchers read those events from history, or are
// canceled if the events are compacted. Watchers that start after rev are unaffected.
func (h *Hub) Reset(rev int64) {
	last, demoted := h.reset(rev)
	h.log.Info("a checkpoint replaced the store; watchers will catch up by reading the missed events from the new store", "from_revision", last, "to_revision", rev, "watchers", demoted)
}

func (h *Hub) reset(rev int64) (last int64, demoted int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	last = h.rev.Load()
	if rev < last {
		panic(fmt.Sprintf("watch: Reset called with revision %d, but the hub is at revision %d: the revision must not decrease", rev, last))
	}
	for _, s := range h.mu.streams {
		s.mu.Lock()
		for _, w := range s.sortedLocked() {
			if !w.synced {
				continue
			}
			w.bucket.quietAfter = rev
			next := max(w.next, last+1)
			if simbug.On(simbug.ReplayOld) {
				next = w.start
			}
			if next <= rev {
				h.demoteLocked(w, next)
				demoted++
			}
		}
		s.wakeLocked()
		s.mu.Unlock()
	}
	h.rev.Store(rev)
	return last, demoted
}

// Stats returns the hub's gauges and counters.
func (h *Hub) Stats() Stats {
	h.mu.Lock()
	streams, watchers := len(h.mu.streams)-h.mu.internal.streams, h.mu.watchers-h.mu.internal.watchers
	h.mu.Unlock()
	return Stats{
		Streams:       int64(streams),
		Watchers:      int64(watchers),
		Behind:        h.behind.Load(),
		PendingEvents: h.pending.Load(),
		Events:        h.events.Load(),
		Demotions:     h.demotions.Load(),
	}
}

// Close closes every stream. After that, Stream.Next returns ErrClosed.
func (h *Hub) Close() {
	h.mu.Lock()
	h.mu.closed = true
	streams := append([]*Stream(nil), h.mu.streams...)
	h.mu.Unlock()
	for _, s := range streams {
		s.Close()
	}
}
