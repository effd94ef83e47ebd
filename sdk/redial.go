package sdk

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// An endpoint may be a load balancer, or a name with several addresses. If the member behind it is
// silent or has no leader, and no other endpoint answers, the client dials it again. That spare
// connection replaces the first only if it reaches a different member that has a leader.
//
// The second spare connection follows after shortRedialGap, because the balancer may not have
// noticed the failure yet. Later ones follow after longRedialGap, and all are subject to the
// dialBudget. Each gap is lengthened by up to a quarter, and is also the time that the spare
// connection has to answer.
const (
	shortRedialGap = 2 * time.Second
	longRedialGap  = 14 * time.Second
	// redialReset is how long a due attempt must stay unneeded for the backoff to start again.
	redialReset = 2 * maxPause
	// electionWait is the longest wait before the first attempt to leave a member without a leader.
	electionWait = time.Second
	// stalledAfter is how long a handshake may take before its member counts as silent.
	stalledAfter = idleAfter + healthTimeout
)

// A redialer runs one attempt at a time to replace a connection.
type redialer struct {
	mu   sync.Mutex
	busy bool

	// These fields belong to the running attempt.
	attempts int
	due      time.Time
}

// start runs an attempt for m in the background, unless another is running.
func (r *redialer) start(m *member, attempt func(context.Context)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.busy {
		return
	}

	r.busy = m.spawn(func(ctx context.Context) {
		if time.Since(r.due) > redialReset {
			r.attempts = 0
		}
		attempt(ctx)
		r.mu.Lock()
		defer r.mu.Unlock()
		r.busy = false
	})
}

// count records an attempt, of which the given number may come in quick succession.
func (r *redialer) count(quick int) {
	gap := longRedialGap
	if r.attempts++; r.attempts < quick {
		gap = shortRedialGap * time.Duration(r.attempts)
	}
	r.due = time.Now().Add(gap + rand.N(gap/4))
}

// SetStable serves [profile.Profile.MarkStable].
func (f *failover) SetStable(isStable func(endpoint string) bool) { f.isStable.Store(&isStable) }

// mayRedial reports whether another connection to m's endpoint may reach a different member.
func (f *failover) mayRedial(m *member) bool {
	if m.network == "unix" || f.cfg.Internal.InProcess {
		return false
	}
	return !f.hasChoice.Load() || f.atStableAddress(m)
}

func (f *failover) atStableAddress(m *member) bool {
	isStable := f.isStable.Load()
	return isStable != nil && (*isStable)(m.name)
}

// hasDirect reports whether match is true of an endpoint that is a member's own address.
func (f *failover) hasDirect(except *member, match func(*member) bool) bool {
	return slices.ContainsFunc(f.membersExcept(except), func(m *member) bool { return match(m) && !f.mayRedial(m) })
}

// redialWhileSilent tries to replace m's connection, after the timeout and until ctx ends.
func (f *failover) redialWhileSilent(ctx context.Context, m *member, timeout time.Duration, isSilent func() bool) {
	if f.hasChoice.Load() {
		timeout += dialStagger // another endpoint may answer first
	}
	for pause := timeout; retry.Sleep(ctx, pause) && isSilent(); pause = dialStagger {
		f.redialSilent(m, isSilent)
	}
}

// redialStalled tries to replace a connection whose handshake gets no answer. A balancer that only
// checks TCP keeps sending connections to a frozen member.
func (f *failover) redialStalled() {
	for _, m := range f.membersExcept(nil) {
		// The first handshake with any other endpoint is more likely to be slow than lost.
		stalled := m.liveness.stalled() && (m.liveness.heard.Load() != 0 || f.atStableAddress(m))
		if stalled && f.mayRedial(m) && !f.hasDirect(m, func(o *member) bool { return o.reached.Load() }) {
			f.redialSilent(m, m.liveness.stalled)
		}
	}
}

func (f *failover) redialSilent(m *member, isSilent func() bool) {
	f.redialer.start(m, func(ctx context.Context) {
		if !retry.Sleep(ctx, time.Until(f.redialer.due)) || !isSilent() || f.hasDirect(m, (*member).ready) {
			return
		}

		quick := 2 // the third handshake is that of gRPC, which reconnects after an unanswered ping
		if m.ready() && f.pingTimeout() > longRedialGap {
			quick = 3
		}
		if f.redialer.attempts == 0 && m.ready() && slices.ContainsFunc(f.membersExcept(m), (*member).handshaking) {
			// That handshake stands for the first attempt. The budget must last until a balancer
			// has noticed the failure.
			f.redialer.count(quick)
		} else if f.dials.admit() {
			f.redialer.count(quick)
			f.trySpare(ctx, m, errFrozen, func(context.Context) bool { return isSilent() })
		}
	})
}

// redialLeaderless tries to replace the connection of a member that has reported no leader.
func (f *failover) redialLeaderless(m *member) {
	if !f.mayRedial(m) {
		return
	}

	f.leaderless.Store(true)
	needed := func() bool { return f.leaderless.Load() && !f.hasDirect(m, (*member).ready) }
	f.redialer.start(m, func(ctx context.Context) {
		pause := time.Until(f.redialer.due)
		if f.redialer.attempts == 0 {
			pause = electionWait - rand.N(electionWait/2)
		}
		if !retry.Sleep(ctx, pause) || !needed() || !retry.Sleep(ctx, f.reserveTurn()) || !needed() {
			return
		}
		if !f.dials.admit() {
			return // the next report of "no leader" tries again
		}

		f.redialer.count(3)
		f.trySpare(ctx, m, errMoved, func(ctx context.Context) bool {
			// After an ordinary election, m has a leader too.
			ctx, cancel := context.WithTimeout(ctx, healthTimeout)
			defer cancel()
			token, _ := f.auth.cachedToken()
			a, err := m.probe(ctx, token)
			return (err != nil || !a.HasLeader) && needed()
		})
	})
}

// trySpare opens a spare connection to m's endpoint. It moves m to that connection if it leads to a
// different member that has a leader, and stillFails returns true. The streams then end with cause.
func (f *failover) trySpare(ctx context.Context, m *member, cause error, stillFails func(context.Context) bool) {
	spare := new(atomic.Bool)
	spare.Store(true)
	cc, err := m.open(spare)
	if err != nil {
		return
	}
	defer func() {
		if cc != nil {
			_ = cc.Close() // the connection that is left over
		}
	}()

	probing, cancel := context.WithDeadline(ctx, f.redialer.due)
	defer cancel()
	token, _ := f.auth.cachedToken()
	a, err := probe(probing, cc, token)
	if err != nil || !a.HasLeader || a.learner || a.Conflicts(f.binding.Current().Identity) {
		return
	}

	if stillFails(ctx) && ctx.Err() == nil && (a.member == 0 || a.member != m.id.Load()) {
		f.log.Debug("sdk: moving to another member at the same endpoint", "endpoint", m.name, "because", cause)
		spare.Store(false)
		m.identity.Store(nil)
		cc = m.cc.replace(cc)
		m.id.Store(a.member)
		m.liveness.hear()
		m.dependents.end(cause, func(*dependent) bool { return true })
		f.redialer.attempts, f.redialer.due = 0, time.Time{}
		f.prefer(m)
		f.signal()
	}
	f.noteAnswer() // the probe has had the turn of a request
}
