package httpapi

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
)

// listener is a stream that waits for news.
type listener struct {
	client string
	woken  chan struct{}
	told   atomic.Int64 // the revision up to which its client has been sent everything
}

// hub wakes streams. It holds no news: who wakes looks at the newest snapshot, so a slow stream costs a flag.
type hub struct {
	// stale, if set, reports whether the source is stale. The source announces no such change.
	stale func() bool

	mu       sync.Mutex // guards the fields below
	watchers map[catalog.ServiceName]map[*listener]struct{}
	polling  bool // a call of poll is scheduled
	wasStale bool
}

// pollInterval is how soon streams report that the source has become stale or current.
const pollInterval = time.Second

// poll wakes all streams if the source has become stale or current. It repeats while there are any.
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

// join returns what is woken after a change of one of the services. leave must be called.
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
			if delete(h.watchers[s], c); len(h.watchers[s]) == 0 {
				delete(h.watchers, s)
			}
		}
	}
}

// wake tells the watchers of the services, or all of them. It doesn't block.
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

// untold lists the clients that follow one of the services and haven't been sent all that there is up to rev.
func (h *hub) untold(services []catalog.ServiceName, rev int64) []string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var late []string
	for _, s := range services {
		for l := range h.watchers[s] {
			if l.told.Load() < rev {
				late = append(late, l.client)
			}
		}
	}
	return late
}

func notify(ls map[*listener]struct{}) {
	for l := range ls {
		select {
		case l.woken <- struct{}{}:
		default: // it has yet to look
		}
	}
}
