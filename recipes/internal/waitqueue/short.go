package waitqueue

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/sdk"
)

const (
	// ParkTTL is the TTL of the short lease that shows a waiter to be alive.
	ParkTTL = 5 * time.Second
	// renewInterval separates the renewals of a short lease.
	renewInterval = ParkTTL / 5
)

// shortLease is a lease that is renewed while it has users. A waiter holds nothing, so unlike a
// session it needs no local deadline, and it survives an outage of any length.
type shortLease struct {
	leaseUser
	base  context.Context // carries the first user's credentials, and never ends
	ready chan struct{}   // closed when id or err is set
	id    int64
	err   error
	// life ends when the lease is no longer renewed. Its users must then move to another.
	life context.Context
	end  context.CancelFunc

	users int // guarded by shortLeases
}

// leaseUser identifies the waiters that share a short lease.
type leaseUser struct {
	client *sdk.Client
	user   string // the user for which a server's client acts
}

// shortLeases holds the leases that waiters share.
var shortLeases = struct {
	sync.Mutex
	of map[leaseUser]*shortLease
}{of: make(map[leaseUser]*shortLease)}

// useShortLease returns the short lease of u, or a new one if private is set. The caller must
// release it.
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

// replaceIfDenied calls attach, which puts a key on *lease. A lease refuses all keys while it has
// one that the user may no longer write, so a denial is repeated with a new, private lease. If that
// helps, the old lease is retired, and its other users move as well.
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
	if l.id, l.err = lease.ID, err; err != nil {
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

// retire lets the lease expire, together with any key that its owner could not delete.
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

// release ends one use. After the last, it revokes the lease in the background and returns a
// channel that is closed when that is done. A retired lease is left to expire, because keys may
// still be moving away from it.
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
		if <-l.ready; l.err == nil {
			_ = l.client.Revoke(l.base, l.id) // it expires otherwise
		}
	}()
	return revoked
}

// isRefusal reports whether err means that the client can no longer act for its user.
func isRefusal(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrUnauthenticated) || errors.Is(err, sdk.ErrClosed)
}
