package fairshare

import (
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
}

type userQueue struct {
	held    int
	served  uint64          // value of Gate.clock when the user arrived or last released a slot
	waiting []chan struct{} // each channel is closed to grant a slot
}

// NewGate returns a gate with the given number of slots.
func NewGate(slots int) *Gate { return &Gate{slots: slots, users: map[string]*userQueue{}} }

// Enter waits for a slot. If it returns nil, the caller must call [Gate.Leave].
func (g *Gate) Enter(ctx context.Context, user string) error {
	granted := make(chan struct{})
	g.mu.Lock()
	l := g.users[user]
	if l == nil {
		l = &userQueue{served: g.clock}
		g.users[user] = l
	}
	l.waiting = append(l.waiting, granted)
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
	g.dispatch()
}

// dispatch grants slots to waiters. It prefers the user that holds the fewest slots, and then the
// one that was served least recently.
func (g *Gate) dispatch() {
	for {
		var next *userQueue
		for _, l := range g.users {
			if len(l.waiting) > 0 && (next == nil || l.held < next.held || l.held == next.held && l.served < next.served) {
				next = l
			}
		}
		if next == nil || g.held >= g.slots && next.held >= g.slots/len(g.users) {
			return
		}
		close(next.waiting[0])
		next.waiting, next.held, g.held = next.waiting[1:], next.held+1, g.held+1
	}
}
