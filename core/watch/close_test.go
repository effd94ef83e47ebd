package watch

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/musterhq/muster/core/mvcc"
)

// gatedRoom blocks each Release until the channel is closed.
type gatedRoom chan struct{}

func (gatedRoom) Take(int) bool { return true }
func (r gatedRoom) Release(int) { <-r }

// The applier needs Hub.mu for every write, so it would wait behind all streams that queue for it.
func TestClosingStreamsDoNotQueueForTheHubsLock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		view := mvcc.New().Publish()
		h, gate := NewHub(view.Rev(), func() *mvcc.View { return view }, Config{}), make(gatedRoom)
		streams := make([]*Stream, 10)
		for i := range streams {
			streams[i] = h.NewStream()
			streams[i].Room = gate
			streams[i].Watch(Request{Key: []byte("k")})
		}
		var closing sync.WaitGroup
		for _, s := range streams {
			closing.Go(s.Close)
		}
		synctest.Wait() // one stream holds Hub.mu; this never returns if another waits for a mutex
		close(gate)
		closing.Wait()
		if got := h.Stats().Watchers; got != 0 {
			t.Errorf("got %d watchers; want none", got)
		}
	})
}
