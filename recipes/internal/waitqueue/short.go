package waitqueue

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

const (
	// ParkTTL is the TTL of the short lease whose renewal shows that a waiter is alive.
	ParkTTL = 5 * time.Second
	// renewInterval is the time between renewals of a short lease.
	renewInterval = ParkTTL / 5
)

// shortLease is a lease that is renewed while any waiter uses it. Unlike a session, it needs no
// local deadline, because a waiter holds no lock yet. It therefore survives an outage of any
// length.
type shortLease struct {
	leaseUser
	base  context.Context // carries the first waiter's credentials, and never ends
	ready chan struct{}   // closed when id or err is set
	id    int64
	err   error
	// life ends when the lease is no longer renewed. The waiters that use the lease must then move
	// to another one.
	life context.Context
	end  context.CancelFunc

	users int // guarded by shortLeases
}

// leaseUser identifies the waiters that share a short lease.
type leaseUser struct {
	client *sdk.Client
	user   string // If the client belongs to a server, user is the user on whose behalf it acts.
}

// shortLeases holds the leases that waiters share.
var shortLeases = struct {
	sync.Mutex
	of map[leaseUser]*shortLease
}{of: make(map[leaseUser]*shortLease)}

// useShortLease returns the short lease that the waiters of u share, or a new, unshared one if
// private is set. The caller must release it.
func useShortLease(ctx context.Context, u leaseUser, private bool) (*shortLease, error) {
	shortLeases.Lock()
	l := shortLeases.of[u]
	if l == nil || private {
		l = &shortLease{leaseUser: u, base: context.WithoutCancel(ctx), ready: make(chan struct{})}
		l.life, l.end = context.WithCancel(l.base)
		if !private {
			shortLeases.of[u] = l
		}
		go l.grant()
	}
	l.users++
	shortLeases.Unlock()
	select {
	case <-l.ready:
		if l.err != nil {
			return nil, l.err
		}
		return l, nil
	case <-ctx.Done():
		l.release()
		return nil, context.Cause(ctx)
	}
}

// replaceIfDenied calls the function attach, which attaches a key to *lease. A member denies that
// request if the lease already has a key that the user may no longer write. After a denial,
// replaceIfDenied therefore calls attach again with a new, private lease. If that call is not
// denied, the old lease is retired, so that the other waiters on it also move to a new lease.
func replaceIfDenied(ctx context.Context, lease **shortLease, attach func() error) error {
	err := attach()
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return err
	}
	old := *lease
	fresh, err := useShortLease(ctx, old.leaseUser, true)
	if err != nil {
		return err
	}
	*lease = fresh
	if err = attach(); !isRefusal(err) {
		old.retire()
	}
	old.release()
	return err
}

func (l *shortLease) grant() {
	defer close(l.ready)
	lease, err := l.client.Grant(l.base, ParkTTL)
	l.id, l.err = lease.ID, err
	if err != nil {
		l.retire()
		return
	}
	time.AfterFunc(renewInterval, l.renew)
}

func (l *shortLease) renew() {
	if l.life.Err() != nil {
		return
	}
	ctx, cancel := context.WithTimeout(l.life, ParkTTL/2)
	defer cancel()
	switch _, err := l.client.KeepAliveOnce(ctx, l.id); {
	case err == nil:
		time.AfterFunc(renewInterval, l.renew)
	case errors.Is(err, sdk.ErrLeaseNotFound), isRefusal(err):
		l.retire()
	default:
		time.AfterFunc(renewInterval/10, l.renew)
	}
}

// retire stops renewing the lease, so that it expires together with any keys that could not be
// deleted.
func (l *shortLease) retire() {
	shortLeases.Lock()
	defer shortLeases.Unlock()
	l.retireLocked()
}

func (l *shortLease) retireLocked() {
	if shortLeases.of[l.leaseUser] == l {
		delete(shortLeases.of, l.leaseUser)
	}
	l.end()
}

// release ends one use of the lease. After the last use, it revokes the lease in the background and
// returns a channel that is closed when the revocation is done. A retired lease, which is no longer
// renewed, is left to expire instead, because its keys may still be moving to other leases.
func (l *shortLease) release() <-chan struct{} {
	shortLeases.Lock()
	defer shortLeases.Unlock()
	if l.users--; l.users > 0 || l.life.Err() != nil {
		return nil
	}
	l.retireLocked()
	revoked := make(chan struct{})
	go func() {
		defer close(revoked)
		<-l.ready
		if l.err == nil {
			_ = l.client.Revoke(l.base, l.id) // on failure, the lease expires
		}
	}()
	return revoked
}

// isRefusal reports whether err means that the client can no longer act for its user.
func isRefusal(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrClosed)
}
