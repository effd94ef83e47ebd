package balance

import (
	"slices"
	"time"
)

// minTimeout is the shortest time-out that can count as a failure.
const minTimeout = time.Millisecond

// recordResult records the outcome of a request, and ejects an endpoint that fails too often.
func (t *target) recordResult(e *endpoint, began time.Time, failed bool) {
	now := time.Now()
	took := now.Sub(began)
	if fastest := t.fastest.Load(); !failed && (fastest == 0 || int64(took) < fastest) {
		t.fastest.CompareAndSwap(fastest, int64(took))
	}
	if e.end(now, took, failed) {
		t.eject(e, now)
	}
}

// recordRefusal records a request whose connection was refused.
func (t *target) recordRefusal(e *endpoint) {
	if now := time.Now(); e.endRefused(now) {
		t.eject(e, now)
	}
}

// recordTimeout records a request that reached its deadline without a response. That is a failure,
// but the deadline may be to blame. The request is therefore ignored if no endpoint has ever
// responded so soon, and it ejects the endpoint only if another one might do better.
func (t *target) recordTimeout(e *endpoint, began time.Time) {
	now := time.Now()
	took := now.Sub(began)
	if took < max(minTimeout, time.Duration(t.fastest.Load())) {
		e.abandon()
		return
	}
	g, _ := t.state()
	better := func(other *endpoint) bool { return !other.failing(now) }
	if e.end(now, took, true) && slices.ContainsFunc(g.endpoints, better) {
		t.eject(e, now)
	}
}

// eject keeps requests from e for a while, provided that at most half of the endpoints are then
// ejected.
func (t *target) eject(e *endpoint, now time.Time) {
	t.mu.Lock() // requests that time out together must not all take the last place
	defer t.mu.Unlock()
	ejected := 0
	for _, other := range t.mu.group.endpoints {
		if other.candidate(now).ejected {
			ejected++
		}
	}
	if 2*(ejected+1) <= len(t.mu.group.endpoints) && !e.candidate(now).ejected {
		e.eject(now)
	}
}
