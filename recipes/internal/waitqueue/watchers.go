package waitqueue

import (
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

// watchDelay is the longest delay between acquiring a key and starting to watch it for deletion.
const watchDelay = 100 * time.Millisecond

// unwatched lists, per session, the held keys that are not watched yet. The keys of a session share
// one timer. Starting a timer wakes a thread, so a timer per key would add much to the cost of
// holding a lock briefly.
var unwatched = struct {
	sync.Mutex
	of map[*sdk.Session]map[*Held]struct{}
}{of: make(map[*sdk.Session]map[*Held]struct{})}

// scheduleWatch starts watchKey within watchDelay, unless cancelWatch is called first.
func (h *Held) scheduleWatch() {
	s := h.waiter.cfg.Session
	unwatched.Lock()
	defer unwatched.Unlock()
	if unwatched.of[s] == nil {
		unwatched.of[s] = make(map[*Held]struct{})
		time.AfterFunc(watchDelay, func() { startWatches(s) })
	}
	unwatched.of[s][h] = struct{}{}
}

func (h *Held) cancelWatch() {
	unwatched.Lock()
	defer unwatched.Unlock()
	delete(unwatched.of[h.waiter.cfg.Session], h)
}

func startWatches(s *sdk.Session) {
	unwatched.Lock()
	defer unwatched.Unlock()
	for h := range unwatched.of[s] {
		go h.watchKey()
	}
	delete(unwatched.of, s)
}

// watchKey cancels h.ctx when the held key is deleted or can no longer be watched.
func (h *Held) watchKey() {
	err := AwaitDeletion(h.ctx, h.waiter.cfg.Session.Client(), h.waiter.Key, h.waiter.Rev)
	if h.ctx.Err() == nil {
		h.lose(h.ctx, err)
	}
}
