package balance

import (
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// maxPardons is the number of failed processes in a row whose successors get traffic at once.
	maxPardons = 2
	// minProbation is the least time for which a later successor must stay up to get traffic. The
	// longest is minEjection.
	minProbation = 3 * time.Second
)

// A crashLoop is what an endpoint inherits from the earlier processes at its address.
//
// Take a process that fails requests and is restarted every 2 s. The first three lose requests.
// Each later one is ejected for its first 4 s, which it does not survive, so it loses none. A
// repaired process stays up, and gets traffic after those 4 s.
type crashLoop struct {
	strikes   int           // the short-lived processes that lost requests
	probation time.Duration // 0 until strikes exceeds maxPardons
	retryAt   time.Time     // see successor
}

// successor returns the endpoint of the next process at e's address. It starts without penalties,
// unless the service is in a crash loop. The count of failures also goes on if e has never
// succeeded.
//
// If the restart is not proven, the process may only have repeated its registration, and would never
// outlive a probation. It is then tried after a backoff in any case.
func (e *endpoint) successor(now time.Time, proven bool) *endpoint {
	e.mu.Lock()
	defer e.mu.Unlock()
	next := &endpoint{addr: e.addr, born: now, loop: e.nextLoopLocked(now)}
	if e.firstSuccess.IsZero() {
		next.failures = min(e.failures, maxFailures-1)
	}
	if next.loop.probation == 0 {
		return next
	}

	next.failures, next.ejectedUntil = maxFailures-1, now.Add(next.loop.probation)
	if !proven && next.loop.retryAt.Before(next.ejectedUntil) {
		next.ejectedUntil = next.loop.retryAt
	}
	return next
}

// nextLoopLocked returns the state of the crash loop once e's process has ended.
func (e *endpoint) nextLoopLocked(now time.Time) crashLoop {
	loop, life := e.loop, now.Sub(e.born)
	switch {
	case life > maxEjection, e.lastSuccess.Sub(e.firstSuccess) >= minEjection:
		return crashLoop{}
	case e.lostRequest:
		loop.strikes++
		backoff := retry.Backoff{First: minEjection, Max: maxEjection}
		loop.retryAt = now.Add(backoff.Delay(max(0, loop.strikes-maxPardons-1)))
	case !e.firstSuccess.IsZero():
		return crashLoop{strikes: min(loop.strikes, maxPardons)} // it did no harm
	}
	if loop.strikes > maxPardons {
		loop.probation = min(max(loop.probation, minProbation, 2*life), minEjection)
	}
	return loop
}

// keepDeparted adds the addresses of old that have been deregistered and may be in a crash loop,
// because a process's record can disappear before its successor registers.
func (r roster) keepDeparted(old roster, now time.Time) {
	for addr, o := range old {
		if _, ok := r[addr]; !ok && o.mayBeLooping(now) {
			o.serving = false
			r[addr] = o
		}
	}
}

func (e *endpoint) mayBeLooping(now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.nextLoopLocked(now).strikes > 0
}
