package sdk

import (
	"context"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// From a failure until the next answer, a client's background requests share one backoff. One of them
// goes ahead after each pause, and its answer releases the others.
const (
	firstPause = 250 * time.Millisecond
	maxPause   = 5 * time.Second
	// An agent's TLS handshakes are as far apart as its outage is old, within these limits. Members that
	// have just returned would otherwise get one from each host for each member.
	minHandshakeGap, maxHandshakeGap = 2 * time.Second, 15 * time.Second
)

// pace is the state of that backoff.
type pace struct {
	pauses retry.Backoff
	next   time.Time     // when the next request may go ahead
	ready  int           // the number of connected members at the last turn
	ended  chan struct{} // closed and replaced when the backoff ends
}

// pickInTurn is like pick, but first waits for the turn of a background request that needs a leader.
func (f *failover) pickInTurn(ctx context.Context, needsLeader bool) (*member, error) {
	for needsLeader && f.failure.Load() != nil && f.inBackground(ctx) {
		pause, changed := f.takeTurn()
		if pause <= 0 {
			break
		}
		if err := wait(ctx, pause, changed); err != nil {
			return nil, err
		}
	}
	if err := f.finder.update(ctx); err != nil {
		return nil, err
	}
	return f.pick(ctx)
}

// takeTurn returns 0 if the caller may go ahead. Otherwise it must call again after the pause, or when
// the channel is closed.
func (f *failover) takeTurn() (pause time.Duration, changed <-chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	p, ready := &f.mu.pace, 0
	for _, m := range f.mu.members {
		if m.ready() {
			ready++
		}
	}

	returned := ready > p.ready // that member may complete a quorum
	p.ready = ready
	if ready == 0 || f.failure.Load() == nil {
		return 0, nil
	}
	if pause = time.Until(p.next); pause > 0 && !returned {
		return pause, f.mu.changed
	}
	p.next = time.Now().Add(p.pauses.Next())
	return 0, nil
}

// reserveTurn takes the next turn ahead of the waiting requests, and returns the time until then.
func (f *failover) reserveTurn() time.Duration {
	f.mu.Lock()
	defer f.mu.Unlock()
	p := &f.mu.pace
	pause := time.Until(p.next)
	if pause > 0 {
		p.next = p.next.Add(p.pauses.Next())
	}
	return pause
}

// noteFailure starts the backoff, and demotes m unless it is only slow.
func (f *failover) noteFailure(ctx context.Context, m *member, method string, err error) {
	if f.failure.Swap(newError(ctx, method, m.name, err)) == nil {
		f.failedAt.Store(new(time.Now()))
	}
	f.noteWaiting(0, isNoLeader(err))
	message := status.Convert(err).Message()
	slow := strings.HasPrefix(message, rpctypes.ErrorDesc(rpctypes.ErrGRPCTimeout))
	if !slow || !f.inBackground(ctx) {
		f.demote(m, err)
	}
	if isNoLeader(err) && f.hasChoice.Load() {
		m.dependents.end(errMoved, func(d *dependent) bool { return d.isCall }) // they would only time out
	}
}

// noteAnswer ends the backoff. It is called when a member has answered a request that needs a leader.
func (f *failover) noteAnswer() {
	if note := f.cfg.Internal.OnAnswer; note != nil {
		note()
	}
	f.dials.refill()
	if f.leaderless.Load() {
		f.leaderless.Store(false)
	}
	if f.failure.Load() == nil {
		return
	}

	f.mu.Lock()
	f.failure.Store(nil)
	f.mu.pace.next = time.Time{}
	f.mu.pace.pauses.Reset()
	close(f.mu.pace.ended)
	f.mu.pace.ended = make(chan struct{})
	f.mu.Unlock()
	f.signal()
}

// noteLease keeps the pauses short enough for a lease that is renewed in the background.
func (f *failover) noteLease(ctx context.Context, ttl int64) {
	if ttl > 0 && f.inBackground(ctx) {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.mu.pace.pauses.Max = min(f.mu.pace.pauses.Max, time.Duration(ttl)*time.Second/6)
	}
}

// paceHandshake waits until a TLS handshake may begin. The caller must pass its result to ended.
func (f *failover) paceHandshake(ctx context.Context) (ended func(error)) {
	if !f.pulse.ReliesOnBeats() || !f.pulse.HasHeard() || !chanutil.Acquire(ctx, f.handshakes) {
		return func(error) {}
	}

	gap := minHandshakeGap
	if at := f.failedAt.Load(); at != nil && f.failure.Load() != nil {
		gap = min(max(time.Since(*at), gap), maxHandshakeGap)
	}
	release := sync.OnceFunc(func() { <-f.handshakes })
	timer := time.AfterFunc(gap, release)
	return func(err error) {
		if err != nil {
			release()
		} else {
			timer.Reset(minHandshakeGap) // for the first request to choose this member
		}
	}
}
