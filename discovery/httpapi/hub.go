package httpapi

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// A listener is a stream that waits for changes.
type listener struct {
	client  string
	woken   chan struct{}
	sentRev atomic.Int64 // the revision up to which all changes were sent
}

// A hub wakes streams. It queues no events: a woken stream reads the latest snapshot, so the only
// memory that a slow stream needs is one pending wake-up signal.
type hub struct {
	// stale, if set, reports whether the source is stale. It must be polled, because the source
	// sends no notification when that changes.
	stale func() bool

	mu       sync.Mutex // guards the fields below
	watchers map[catalog.ServiceName]map[*listener]struct{}
	polling  bool // a call of poll is scheduled
	wasStale bool
}

// pollInterval is how often the hub checks whether the source has become stale or current.
const pollInterval = time.Second

// poll wakes all streams if the source has become stale or current. It reschedules itself while any
// stream is open.
func (h *hub) poll() {
	stale := h.stale()
	h.mu.Lock()
	defer h.mu.Unlock()
	if stale != h.wasStale {
		h.wasStale = stale
		for _, ls := range h.watchers {
			notify(ls)
		}
	}
	if h.polling = len(h.watchers) > 0; h.polling {
		time.AfterFunc(pollInterval, h.poll)
	}
}

// join registers a listener for changes of the services. The caller must call leave.
func (h *hub) join(services []catalog.ServiceName, client string) (l *listener, leave func()) {
	c := &listener{client: client, woken: make(chan struct{}, 1)}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.watchers == nil {
		h.watchers = map[catalog.ServiceName]map[*listener]struct{}{}
	}
	for _, s := range services {
		if h.watchers[s] == nil {
			h.watchers[s] = map[*listener]struct{}{}
		}
		h.watchers[s][c] = struct{}{}
	}
	if !h.polling && h.stale != nil {
		h.polling, h.wasStale = true, h.stale()
		time.AfterFunc(pollInterval, h.poll)
	}
	return c, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		for _, s := range services {
			delete(h.watchers[s], c)
			if len(h.watchers[s]) == 0 {
				delete(h.watchers, s)
			}
		}
	}
}

// wake signals the listeners of the given services. If the argument all is true, it signals every
// listener. It does not block.
func (h *hub) wake(services []catalog.ServiceName, all bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if all {
		for _, cs := range h.watchers {
			notify(cs)
		}
		return
	}
	for _, s := range services {
		notify(h.watchers[s])
	}
}

// The lagging method returns the clients that watch one of the services and have not yet been sent
// all changes up to rev.
func (h *hub) lagging(services []catalog.ServiceName, rev int64) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var late []string
	for _, s := range services {
		for l := range h.watchers[s] {
			if l.sentRev.Load() < rev {
				late = append(late, l.client)
			}
		}
	}
	return late
}

func notify(ls map[*listener]struct{}) {
	for l := range ls {
		chanutil.Signal(l.woken)
	}
}
