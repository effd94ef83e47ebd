package v3rpc

import (
	"context"
	"hash/maphash"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/peer"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// refusalGap is the interval that the pacer keeps between two refusals of small writes.
	refusalGap = 250 * time.Microsecond
	// refusalBytes makes the interval between refusals longer for large writes. For every
	// refusalBytes bytes in a write, the interval grows by refusalGap.
	refusalBytes = 2 << 10
	// longestRefusal is the longest time for which the rejection of a request is delayed.
	longestRefusal = 2 * time.Second
)

// pacer delays the rejections of writes, to limit their rate. A client that retries a rejected
// write immediately then spends its time waiting for a response. Without the delay, it would waste
// the member's CPU and saturate a connection that other clients may share.
type pacer struct {
	held atomic.Int64 // refusals being delayed, weighted by size

	mu   sync.Mutex
	next time.Time
}

// delay waits until it is time to refuse a write of the given size in bytes. It returns false at
// once if the number of refusals being delayed has reached limit.
func (p *pacer) delay(ctx context.Context, size int, limit int64) bool {
	if p.held.Load() >= limit {
		return false
	}
	weight := int64(1 + size/refusalBytes)
	p.held.Add(weight)
	defer p.held.Add(-weight)
	now := time.Now()
	p.mu.Lock()
	wait := min(max(p.next.Sub(now), 0), longestRefusal)
	p.next = now.Add(wait + time.Duration(weight)*refusalGap)
	p.mu.Unlock()
	if deadline, ok := ctx.Deadline(); ok {
		// Respond before the deadline: unlike a timeout, a rejection proves that nothing was
		// written.
		wait = min(wait, deadline.Sub(now)/2)
	}
	retry.Sleep(ctx, wait)
	return true
}

const (
	// refusalMemory is how long a connection remembers that a caller exceeded its share of the
	// write capacity.
	refusalMemory = 100 * time.Millisecond
	// sharingMemory is how long a connection counts as shared after a second user was seen on it.
	sharingMemory = time.Minute
	// maxRefused is the maximum number of refused callers that are recorded for one connection.
	maxRefused = 256
	// graceCalls is the number of writes that a caller may make in each period of length
	// refusalMemory, even if the member is saturated. A caller whose write was rejected recently
	// does not get this allowance.
	graceCalls = 16
)

// refusals records which callers on one connection have exceeded their share of the write capacity.
// admission.tap consults it before the caller's token has been verified. That is safe because the
// record is used only to refuse calls: a client gains nothing by sending another user's token.
type refusals struct {
	active atomic.Bool // at least one write on the connection has been refused

	mu          sync.Mutex // guards the fields below
	last        map[refusedCall]*callHistory
	user        string // user of the latest refusal
	sharedUntil time.Time
}

// refusedCall identifies a caller's writes by the caller's token and the gRPC method. The method is
// included so that a flood of puts does not block the same user's health updates, which use the Txn
// method.
type refusedCall struct {
	// token is a hash of the caller's token, because a client can send a very long token.
	token  uint64
	method string
}

var tokenSeed = maphash.MakeSeed()

func callOf(ctx context.Context, method string) refusedCall {
	return refusedCall{maphash.String(tokenSeed, token(ctx)), method}
}

// A callHistory records the recent writes that one caller made on a connection.
type callHistory struct {
	refused    time.Time
	graceSince time.Time
	graceUsed  int
}

// originOf returns the client connection of a call. It returns false for an in-process call, which
// has no connection.
func originOf(ctx context.Context) (o origin, ok bool) {
	if p, found := peer.FromContext(ctx); found {
		o, ok = p.Addr.(origin)
	}
	return o, ok
}

// add records the refusal of an authenticated user's call.
func (r *refusals) add(call refusedCall, user string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.historyOf(call).refused, r.user = now, user
	r.active.Store(true)
}

// The method blocks reports whether an overloaded member should reject a call without reading its
// request. It should if the same caller's call to the same method was rejected recently. It also
// should if the member is saturated and the caller has used up its allowance of graceCalls.
func (r *refusals) blocks(call refusedCall, saturated bool, now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	h := r.historyOf(call)
	if now.Sub(h.refused) < refusalMemory {
		return true
	}
	if !saturated {
		return false
	}
	if now.Sub(h.graceSince) >= refusalMemory {
		h.graceSince, h.graceUsed = now, 0
	}
	h.graceUsed++
	return h.graceUsed > graceCalls
}

func (r *refusals) historyOf(call refusedCall) *callHistory {
	h := r.last[call]
	if h == nil {
		if r.last == nil || len(r.last) >= maxRefused {
			r.last = map[refusedCall]*callHistory{}
		}
		h = new(callHistory)
		r.last[call] = h
	}
	return h
}

// noteUser records that an authenticated user made a call. It is used on connections on which calls
// have been refused.
func (r *refusals) noteUser(user string, now time.Time) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if user != "" && user != r.user {
		r.sharedUntil = now.Add(sharingMemory)
	}
}

// shared reports whether throttling the connection would affect users besides the rejected one.
func (r *refusals) shared(now time.Time) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return now.Before(r.sharedUntil)
}
