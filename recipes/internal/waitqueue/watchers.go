package waitqueue

import (
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

// watchDelay is how long a place is held, at most, before its key is watched.
const watchDelay = 100 * time.Millisecond

// unwatched holds the places of each session whose keys are not watched yet. They share one timer,
// because starting a timer wakes a thread, which is a large part of the cost of a short hold.
var unwatched = struct {
	sync.Mutex
	of map[*sdk.Session]map[*Held]struct{}
}{of: make(map[*sdk.Session]map[*Held]struct{})}

// scheduleWatch starts watchKey within watchDelay, unless cancelWatch is called first.
func (h *Held) scheduleWatch() {
	s := h.place.cfg.Session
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
	delete(unwatched.of[h.place.cfg.Session], h)
}

func startWatches(s *sdk.Session) {
	unwatched.Lock()
	defer unwatched.Unlock()
	for h := range unwatched.of[s] {
		go h.watchKey()
	}
	delete(unwatched.of, s)
}

// watchKey ends the context when the key is deleted, or when it can no longer be watched.
func (h *Held) watchKey() {
	if err := AwaitDeletion(h.ctx, h.place.cfg.Session.Client(), h.place.Key, h.place.Rev); h.ctx.Err() == nil {
		h.lose(h.ctx, err)
	}
}
