package fairshare

import (
	"container/heap"
	"context"
	"math"
	"slices"
	"sync"
	"time"
)

// Gate is a semaphore that is fair among users. It limits either the slots of all users together
// (see [NewGate]) or those of each user (see [NewUserGate]). A Gate is safe for concurrent use.
type Gate struct {
	slots, each int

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

// NewGate returns a gate whose users share the given number of slots. A slot cannot be taken away
// from its holder. So a user that holds less than an equal share is admitted immediately, even if
// that exceeds the number of slots.
func NewGate(slots int) *Gate {
	return &Gate{slots: slots, each: math.MaxInt, users: map[string]*userQueue{}}
}

// NewUserGate returns a gate at which each user has the given number of slots.
func NewUserGate(each int) *Gate {
	return &Gate{slots: math.MaxInt, each: each, users: map[string]*userQueue{}}
}

// Enter takes a slot. If none is free, it waits for one, and returns the error of ctx if ctx ends
// first. On success the caller must call leave exactly once.
func (g *Gate) Enter(ctx context.Context, user string) (leave func(), err error) {
	granted := make(chan struct{})
	g.mu.Lock()
	defer g.mu.Unlock()
	l := g.users[user]
	if l == nil {
		g.clock++
		l = &userQueue{served: g.clock, index: -1}
		g.users[user] = l
	}
	l.waiting = append(l.waiting, granted)
	g.ready.update(l)
	g.dispatch()
	if len(l.waiting) > 0 {
		g.mu.Unlock()
		select {
		case <-granted:
		case <-ctx.Done():
			err = ctx.Err()
		}
		g.mu.Lock()
	}
	if err == nil {
		return func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.release(user, 1)
		}, nil
	}
	if i := slices.Index(l.waiting, granted); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
		g.release(user, 0)
	} else {
		g.release(user, 1)
	}
	return nil, err
}

// WithPatience returns a context for waiting in a queue. The context ends after limit, or earlier
// if hopeless, which is called at each interval, returns true. The calls come from a timer, because
// a waiter that left the queue to make them would lose its position.
func WithPatience(ctx context.Context, limit, interval time.Duration, hopeless func() bool) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	var review func()
	review = func() {
		if hopeless() {
			cancel()
		} else if ctx.Err() == nil {
			time.AfterFunc(interval, review)
		}
	}
	first := time.AfterFunc(interval, review)
	return ctx, func() { first.Stop(); cancel() }
}

// Held returns the number of slots in use.
func (g *Gate) Held() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.held
}

// Waiting returns the number of users that wait for a slot.
func (g *Gate) Waiting() int {
	g.mu.Lock()
	defer g.mu.Unlock()
	return len(g.ready)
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
		if next.held >= g.each || g.held >= g.slots && next.held >= g.slots/len(g.users) {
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
