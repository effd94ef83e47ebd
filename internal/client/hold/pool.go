package hold

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// idleTime is how long a session waits in a pool for another call.
const idleTime = time.Second

// A pool holds the idle sessions of one client, which saves a call the two writes that grant and
// revoke a lease. Only a call that begins within idleTime after the end of another adds its session,
// so a program that makes one call leaves no lease behind. A nil pool is always empty.
//
// Invariant: no key is attached to the lease of an idle session.
type pool struct {
	closing sync.WaitGroup // sessions that have expired

	mu struct {
		sync.Mutex
		idle   []idleSession // oldest first
		used   time.Time     // when a call last ended with Reuse
		expiry *time.Timer   // runs expire; not nil while a session is idle
		closed bool
	}
}

type idleSession struct {
	*sdk.Session
	ttl   time.Duration // as requested; a member may grant another
	since time.Time
}

// poolOf returns the pool of c, or nil if a call with ctx may be made as another user than other calls.
func poolOf(ctx context.Context, c *sdk.Client) *pool {
	if !clientinfo.Allowed(ctx, c.Conn()) {
		return nil
	}
	p, _ := c.Conn().(clientinfo.Conn).SessionPool(func() clientinfo.Pool { return new(pool) }).(*pool)
	return p
}

// take returns the newest idle session with the given TTL, or nil. It also reports whether the
// caller should add its session to the pool afterwards.
func (p *pool) take(ttl time.Duration) (s *sdk.Session, repeated bool) {
	if p == nil {
		return nil, false
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	for i, idle := range slices.Backward(p.mu.idle) {
		if idle.ttl == ttl && idle.Err() == nil {
			p.mu.idle = slices.Delete(p.mu.idle, i, i+1)
			return idle.Session, true
		}
	}
	return nil, time.Since(p.mu.used) < idleTime
}

// noteUse records the end of a call whose session was closed.
func (p *pool) noteUse() {
	if p != nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.mu.used = time.Now()
	}
}

// put adds a session, and reports false if the pool is closed.
func (p *pool) put(s *sdk.Session, ttl time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.closed {
		return false
	}
	p.mu.used = time.Now()
	p.mu.idle = append(p.mu.idle, idleSession{s, ttl, p.mu.used})
	if p.mu.expiry == nil {
		p.mu.expiry = time.AfterFunc(idleTime, p.expire)
	}
	return true
}

// expire closes the sessions that have been idle for idleTime, or all if the pool is closed.
func (p *pool) expire() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.idle = slices.DeleteFunc(p.mu.idle, func(s idleSession) bool {
		if !p.mu.closed && time.Since(s.since) < idleTime {
			return false
		}
		p.closing.Go(func() { discard(s.Session) })
		return true
	})
	if len(p.mu.idle) > 0 {
		p.mu.expiry.Reset(idleTime - time.Since(p.mu.idle[0].since))
	} else if p.mu.expiry != nil {
		p.mu.expiry.Stop()
		p.mu.expiry = nil
	}
}

// Close closes the idle sessions. It waits for at most a second if the cluster is unreachable.
func (p *pool) Close() {
	p.mu.Lock()
	p.mu.closed = true
	p.mu.Unlock()
	p.expire()
	p.closing.Wait()
}

// discard closes a session that no call uses.
func discard(s *sdk.Session) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(s.Context()), ctxutil.Grace)
	defer cancel()
	_ = closeSession(ctx, s) // on failure, the revocation continues in the background
}

// A refresher is the context of a session.
type refresher interface{ Refresh(context.Context) bool }

// refresh reports whether s has nearly its whole TTL left, if necessary after a renewal. A call then
// survives as long an outage as it would on a new session.
func refresh(ctx context.Context, s *sdk.Session) bool {
	r, ok := s.Context().(refresher)
	return ok && r.Refresh(ctx)
}

// isEmpty reports whether the cluster confirms that no key is attached to the lease of s. A holder
// can find its lease in any listing of keys, and expects the keys that it attaches to end with its call.
func isEmpty(ctx context.Context, s *sdk.Session) bool {
	if ctx.Err() != nil || s.Err() != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, ctxutil.Grace)
	defer cancel()
	lease, err := s.Client().TimeToLive(ctx, s.Lease(), true)
	return err == nil && len(lease.Keys) == 0
}

// withoutValues hides the values of a context, so that a session does not carry them to later calls.
type withoutValues struct{ context.Context }

func (withoutValues) Value(any) any { return nil }
