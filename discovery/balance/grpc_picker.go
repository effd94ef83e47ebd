package balance

import (
	"context"
	"strings"
	"time"

	"google.golang.org/grpc/balancer"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"
)

const (
	// maxConnectWait is how long calls wait for a connection while they could use another. It allows
	// for one lost SYN, which is repeated after a second.
	maxConnectWait = 1500 * time.Millisecond
	// stallMemory is how long new channels heed a stall. A dead host has left the registry by then.
	stallMemory = usualLeaseTTL
)

// A picker routes calls over a snapshot of a channel's connections.
type picker struct {
	target *target
	conns  map[*endpoint]conn
	wakeAt func(time.Time)
}

// Pick implements balancer.Picker. The error ErrNoSubConnAvailable makes a call wait for the next
// picker, and then pick again.
func (p *picker) Pick(info balancer.PickInfo) (balancer.PickResult, error) {
	now := time.Now()
	ready := func(e *endpoint) bool { return p.conns[e].state == connectivity.Ready }
	usable := func(e *endpoint) bool {
		c, ok := p.conns[e]
		if c.state == connectivity.Connecting {
			return e.isWorthWaiting(now, c.since, waitLimit(info.Ctx, c.since))
		}
		return !ok || c.state == connectivity.Ready // the next picker has the endpoints that p lacks
	}

	g, _ := p.target.state()
	e := g.chooseReady(now, keyOf(info.Ctx), usable, ready)
	c := p.conns[e]
	if c.state == connectivity.Connecting {
		p.wakeAt(c.since.Add(waitLimit(info.Ctx, c.since)))
	}
	if c.state != connectivity.Ready {
		return balancer.PickResult{}, balancer.ErrNoSubConnAvailable
	}

	e.begin()
	return balancer.PickResult{SubConn: c.sub, Done: func(d balancer.DoneInfo) { p.target.recordCall(e, now, d) }}, nil
}

// waitLimit returns the age up to which a call waits for a connection that was begun at since. It
// is measured from then so that it is the same each time the call picks, and so that the waits for
// several dead hosts overlap. A call that starts later keeps more than half of its time.
func waitLimit(ctx context.Context, since time.Time) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(maxConnectWait, deadline.Sub(since)/2)
	}
	return maxConnectWait
}

// A stall records the trouble with an endpoint's gRPC connections since one was last ready.
type stall struct {
	failed bool          // an attempt has failed
	limit  time.Duration // the longest waitLimit that has run out
	at     time.Time     // when limit was set
}

// isWorthWaiting reports whether a call with the given waitLimit waits for a connection to e that
// was begun at since.
//
// Once a limit has run out, only calls with more than twice that limit wait. Later calls with the
// same time-out never have that much, so they do not pay again. Yet a call that is in a hurry does
// not divert those that have time.
func (e *endpoint) isWorthWaiting(now, since time.Time, limit time.Duration) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	if now.Sub(e.stall.at) > stallMemory {
		e.stall.limit = 0
	}
	if now.Sub(since) < limit {
		return limit > 2*e.stall.limit
	}
	if limit > e.stall.limit {
		e.stall.limit, e.stall.at = limit, now
	}
	return false
}

func (e *endpoint) noteConnected() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stall = stall{}
}

func (e *endpoint) noteConnectionFailure() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.stall.failed = true
}

// recordCall records the outcome of a gRPC call.
func (t *target) recordCall(e *endpoint, began time.Time, d balancer.DoneInfo) {
	switch code := status.Code(d.Err); {
	case code == codes.DeadlineExceeded && !d.BytesReceived:
		t.recordTimeout(e, began)
	case code == codes.DeadlineExceeded, code == codes.Canceled: // the usual ends of a stream
		e.abandon()
	case !d.BytesSent, isTurnedAway(d): // as when a connection is recycled; gRPC picks again
		e.abandon()
	default:
		t.recordResult(e, began, code == codes.Unavailable)
	}
}

// isTurnedAway reports whether a call crossed the GOAWAY with which a server closed its connection
// gracefully. Only the error's text tells that from a broken connection.
func isTurnedAway(d balancer.DoneInfo) bool {
	return d.Err != nil && !d.BytesReceived && strings.Contains(d.Err.Error(), "draining")
}
