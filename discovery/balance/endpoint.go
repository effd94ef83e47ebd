package balance

import (
	"cmp"
	"math"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// slowStart is how long a new endpoint takes to reach its full share of the traffic.
	slowStart = 10 * time.Second
	// latencyDecay is the time constant of the moving average of latencies.
	latencyDecay = 10 * time.Second
	// An endpoint is ejected after maxFailures consecutive failures. The first ejection lasts for
	// minEjection, and each further one lasts twice as long, up to maxEjection.
	maxFailures = 5
	minEjection = 10 * time.Second
	maxEjection = 5 * time.Minute
	// refusalEjection replaces those times after a refused connection. The process is gone then, and
	// trying its address again loses no request.
	refusalEjection = time.Second
	// failureCost is the minimum latency recorded for a failed request. Without it, an endpoint
	// that fails quickly would look fast and attract traffic.
	failureCost = time.Second
)

// An endpoint is the address of one process, and its local statistics.
type endpoint struct {
	addr string
	born time.Time // when the process was first seen
	loop crashLoop

	mu sync.Mutex
	// added is when the endpoint last began to serve. It is zero if the endpoint was already serving
	// when the target was first looked up.
	added time.Time
	// stall is shared by all gRPC channels, so that they do not each wait for a dead host.
	stall stall

	placement    placement
	outstanding  int
	latency      time.Duration // 0 if unknown
	measured     time.Time
	failures     int // number of consecutive failures
	ejections    int
	ejectedUntil time.Time // end of the ejection
	lostRequest  bool      // a request has failed, other than by a refused connection
	refusing     bool      // the last request's connection was refused
	credit       float64   // credit in weighted round robin

	firstSuccess, lastSuccess time.Time // zero until a request has succeeded
}

// leastWeight replaces a weight of 0, so that the endpoint is almost never chosen while others
// exist.
const leastWeight = 1e-6

// placement holds the attributes of an endpoint that come from the registry.
type placement struct {
	weight   float64 // always positive
	priority uint32
	distance int // 0: same zone, 1: same region, 2: elsewhere
}

// A candidate is a snapshot of an endpoint's state, used to route one request.
type candidate struct {
	*endpoint
	placement
	share       float64 // the weight, reduced during slow start
	outstanding int
	latency     time.Duration
	ejected     bool
	connecting  bool // the request would have to wait for a gRPC connection
}

func (e *endpoint) candidate(now time.Time) candidate {
	e.mu.Lock()
	defer e.mu.Unlock()
	s := candidate{endpoint: e, placement: e.placement, share: e.placement.weight, outstanding: e.outstanding, latency: e.latency, ejected: now.Before(e.ejectedUntil)}
	if age := now.Sub(e.added); !e.added.IsZero() && age < slowStart {
		s.share *= max(0.1, float64(age)/float64(slowStart))
	}
	return s
}

// begin counts an outstanding request. The caller must call end or abandon.
func (e *endpoint) begin() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.outstanding++
}

// abandon ends a request whose outcome says nothing about the endpoint.
func (e *endpoint) abandon() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.outstanding--
}

// failing reports whether the endpoint's last request was recent and failed.
func (e *endpoint) failing(now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.failures > 0 && now.Sub(e.measured) < minEjection
}

// isPenalized reports whether the endpoint is ejected, or its last request or connection failed.
func (e *endpoint) isPenalized() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.failures > 0 || time.Now().Before(e.ejectedUntil) || e.stall != stall{}
}

// isEjectedForAnswers reports whether the endpoint is ejected for another cause than refused
// connections.
func (e *endpoint) isEjectedForAnswers() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return time.Now().Before(e.ejectedUntil) && !e.refusing
}

func (e *endpoint) isRefusing() bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	return e.refusing
}

// endRefused is like end, for a request whose connection was refused.
func (e *endpoint) endRefused(now time.Time) (ejectable bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.refusing = true
	return e.endLocked(now, 0, true)
}

// end records a request's outcome and reports whether the endpoint should be ejected.
func (e *endpoint) end(now time.Time, took time.Duration, failed bool) (ejectable bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.refusing && !failed {
		e.latency = 0 // that of a former process
	}
	e.refusing, e.lostRequest = false, e.lostRequest || failed
	return e.endLocked(now, took, failed)
}

func (e *endpoint) endLocked(now time.Time, took time.Duration, failed bool) (ejectable bool) {
	e.outstanding--
	if failed {
		took = max(took, failureCost)
	}
	old := math.Exp(-float64(now.Sub(e.measured)) / float64(latencyDecay))
	if e.latency == 0 {
		old = 0
	}
	// Give the new sample a weight of at least 10% in the average, even if many requests end at
	// once.
	old = min(old, 0.9)
	e.latency, e.measured = time.Duration(old*float64(e.latency)+(1-old)*float64(took)), now
	if !failed {
		e.failures, e.firstSuccess, e.lastSuccess = 0, cmp.Or(e.firstSuccess, now), now
		if now.Sub(e.ejectedUntil) > maxEjection {
			e.ejections = 0
		}
		return false
	}
	e.failures++
	return e.failures >= maxFailures && now.After(e.ejectedUntil)
}

// eject takes the endpoint out of rotation temporarily.
func (e *endpoint) eject(now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.failures = maxFailures - 1 // one more failure ejects it again
	if e.refusing {
		e.ejectedUntil = now.Add(refusalEjection)
		return
	}

	e.ejectedUntil = now.Add(retry.Backoff{First: minEjection, Max: maxEjection}.Delay(e.ejections))
	e.ejections++
}
