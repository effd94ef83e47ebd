package fairshare

import (
	"container/heap"
	"context"
	"slices"
	"sync"
)

// Gate is a semaphore that is fair among users. A slot cannot be taken away from its holder. So a
// user that holds less than an equal share of the slots is admitted immediately, even if that
// exceeds the number of slots. A Gate is safe for concurrent use.
type Gate struct {
	slots int

	mu    sync.Mutex
	held  int
	clock uint64
	users map[string]*userQueue // users that hold or wait for a slot
	ready userHeap              // users that wait for a slot
}

type userQueue struct {
	held    int
	served  uint64          // value of Gate.clock when the user arrived or last released a slot
	waiting []chan struct{} // each channel is closed to grant a slot
	index   int             // position in Gate.ready, or -1
}

// NewGate returns a gate with the given number of slots.
func NewGate(slots int) *Gate { return &Gate{slots: slots, users: map[string]*userQueue{}} }

// Enter waits for a slot. If it returns nil, the caller must call [Gate.Leave].
func (g *Gate) Enter(ctx context.Context, user string) error {
	granted := make(chan struct{})
	g.mu.Lock()
	l := g.users[user]
	if l == nil {
		g.clock++
		l = &userQueue{served: g.clock, index: -1}
		g.users[user] = l
	}
	l.waiting = append(l.waiting, granted)
	g.ready.update(l)
	g.dispatch()
	g.mu.Unlock()
	select {
	case <-granted:
		return nil
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	if i := slices.Index(l.waiting, granted); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
		g.release(user, 0)
	} else {
		g.release(user, 1)
	}
	return ctx.Err()
}

// Leave releases one of the user's slots.
func (g *Gate) Leave(user string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.release(user, 1)
}

// Held returns the number of slots in use.
func (g *Gate) Held() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.held
}

func (g *Gate) release(user string, slots int) {
	l := g.users[user]
	l.held, g.held = l.held-slots, g.held-slots
	if slots > 0 {
		g.clock++
		l.served = g.clock // puts the user behind all users that arrived in the meantime
	}
	if l.held == 0 && len(l.waiting) == 0 {
		delete(g.users, user)
	}
	g.ready.update(l)
	g.dispatch()
}

// dispatch grants slots to waiters.
func (g *Gate) dispatch() {
	for len(g.ready) > 0 {
		next := g.ready[0]
		if g.held >= g.slots && next.held >= g.slots/len(g.users) {
			return
		}
		close(next.waiting[0])
		next.waiting, next.held, g.held = next.waiting[1:], next.held+1, g.held+1
		g.ready.update(next)
	}
}

// userHeap implements [heap.Interface]. It prefers the user that holds the fewest slots, and then
// the one that was served least recently.
type userHeap []*userQueue

// update adds, moves or removes l after a change to it.
func (h *userHeap) update(l *userQueue) {
	switch queued, waits := l.index >= 0, len(l.waiting) > 0; {
	case queued && waits:
		heap.Fix(h, l.index)
	case queued:
		heap.Remove(h, l.index)
	case waits:
		heap.Push(h, l)
	}
}

func (h *userHeap) Len() int { return len(*h) }

func (h *userHeap) Less(i, j int) bool {
	a, b := (*h)[i], (*h)[j]
	return a.held < b.held || a.held == b.held && a.served < b.served
}

func (h *userHeap) Swap(i, j int) {
	s := *h
	s[i], s[j] = s[j], s[i]
	s[i].index, s[j].index = i, j
}

func (h *userHeap) Push(x any) {
	l := x.(*userQueue)
	l.index, *h = len(*h), append(*h, l)
}

func (h *userHeap) Pop() any {
	last := len(*h) - 1
	l := (*h)[last]
	l.index, *h = -1, slices.Delete(*h, last, last+1)
	return l
}
