package fairshare

import (
	"context"
	"slices"
	"sync"
)

// Gate is a semaphore at which users take turns. A user below an equal share of the slots enters
// even if all are held, because holders cannot be interrupted. It is safe for concurrent use.
type Gate struct {
	slots int

	mu    sync.Mutex
	held  int
	clock uint64
	users map[string]*lane // that hold or await a slot
}

type lane struct {
	held    int
	served  uint64          // the clock at the last release, or at the arrival
	waiting []chan struct{} // each is closed when it is given a slot
}

// NewGate returns a gate with the given number of slots.
func NewGate(slots int) *Gate { return &Gate{slots: slots, users: map[string]*lane{}} }

// Enter waits for a slot. If it returns nil, the caller must call [Gate.Leave].
func (g *Gate) Enter(ctx context.Context, user string) error {
	granted := make(chan struct{})
	g.mu.Lock()
	l := g.users[user]
	if l == nil {
		l = &lane{served: g.clock}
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

// Leave releases a slot of the user.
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
		l.served = g.clock // behind all who have arrived meanwhile
	}
	if l.held == 0 && len(l.waiting) == 0 {
		delete(g.users, user)
	}
	g.dispatch()
}

// dispatch gives slots to the waiting users who hold the fewest, and among them to the one whose
// turn is the longest ago.
func (g *Gate) dispatch() {
	for {
		var next *lane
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
