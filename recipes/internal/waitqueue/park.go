package waitqueue

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// errExpired means that a waiter lost its place because its short lease was not renewed in time.
var errExpired = errors.New("the waiter's key expired because its lease was not renewed in time")

// parking is the state of a key that waits on a short lease.
type parking struct {
	began   time.Time       // when the wait began; zero if there was none, or the key cannot be parked
	due     time.Time       // when to park the key or write a mark for it
	lease   *shortLease     // the short lease in use; nil after Waiter.unpark
	revoked <-chan struct{} // closed once Waiter.unpark has revoked the short lease
	// suspects lists the short leases that the key may be attached to. If the list is not empty,
	// the key must be rewritten before the waiter becomes the holder. The rewrite prevents a
	// delayed request from parking the key again.
	suspects []int64
}

// Block calls the function watch, which must return when the queue should be read again. While
// watch runs, Block moves the key to a short lease or writes a mark for it. If that write must be
// retried, Block returns nil early.
func (p *Waiter) Block(ctx context.Context, watch func(context.Context) error) error {
	if p.cfg.Session.TTL() <= ParkTTL || (!p.cfg.Park && !p.cfg.Borrowed && !p.cfg.Remote) {
		return watch(ctx)
	}
	if p.parking.due.IsZero() {
		p.parking.began = time.Now()
		p.parking.due = p.parking.began.Add(parkDelay(p.cfg))
	}
	watching, stop := context.WithCancel(ctx)
	defer stop()
	done := make(chan error, 1)
	go func() { done <- watch(watching) }()
	select {
	case err := <-done:
		return err
	case <-time.After(time.Until(p.parking.due)):
	}
	var again <-chan struct{}
	var retry <-chan time.Time
	switch short, err := p.attachShortLease(ctx); {
	case errors.Is(err, ErrGone), isRefusal(err):
		stop()
		<-done //nolint:errcheck // the watch was cancelled
		return err
	case errors.Is(err, sdk.ErrNoSpace):
		retry = time.After(ParkTTL)
	case err != nil:
		retry = time.After(renewInterval / 4)
	case short != nil:
		again = short.life.Done()
	}
	if s := p.cfg.Session; p.parked() && s.TTL() > 3*ParkTTL {
		go checkSession(watching, s)
	}
	select {
	case err := <-done:
		return err
	case <-again:
	case <-retry:
	}
	stop()
	<-done //nolint:errcheck // the watch was cancelled
	return nil
}

// attachShortLease either moves the waiter's key to a short lease or writes a mark that has a short
// lease. It returns that lease, or nil if it did neither. A shared key is never moved and only gets
// a mark. Otherwise, another call that reuses the key would lose it when the short lease ends.
func (p *Waiter) attachShortLease(ctx context.Context) (*shortLease, error) {
	if p.cfg.Shared {
		return p.mark(ctx)
	}
	// Park a key only if it could move back to the session's lease even when the store is full.
	// Only members that report a history ID allow that move.
	if !p.onMuster() || len(p.Key)+len(p.Value) > keyspace.MaxParked {
		return nil, nil
	}
	err := p.park(ctx)
	return p.parking.lease, err
}

// checkSession renews the session's lease frequently, in order to notice if the lease is revoked. A
// revocation does not delete a parked key, so the watch on the queue would not reveal it.
func checkSession(ctx context.Context, s *sdk.Session) {
	for retry.Sleep(ctx, ParkTTL) {
		_, err := s.Client().KeepAliveOnce(ctx, s.Lease())
		s.Heed(err)
	}
}

// park makes one attempt to attach the key to a short lease that is being renewed.
func (p *Waiter) park(ctx context.Context) error {
	c, k := p.cfg.Session.Client(), &p.parking
	if k.lease != nil && k.lease.life.Err() != nil {
		p.unpark()
	}
	if k.lease == nil {
		lease, err := useShortLease(ctx, leaseUser{client: c}, p.cfg.Remote || !clientinfo.Allowed(ctx, c.Conn()))
		if err != nil {
			return err
		}
		k.lease = lease
	}
	return replaceIfDenied(ctx, &k.lease, func() error { return p.moveToShortLease(ctx) })
}

func (p *Waiter) moveToShortLease(ctx context.Context) error {
	c, k := p.cfg.Session.Client(), &p.parking
	ctx, cancel := context.WithTimeout(ctx, ParkTTL)
	defer cancel()
	for id := k.lease.id; p.lease != id; {
		r, err := c.Txn(ctx, p.rewrite(p.moveTo(id)))
		if (err == nil || errors.Is(err, sdk.ErrUnknownOutcome)) && !slices.Contains(k.suspects, id) {
			k.suspects = append(k.suspects, id)
		}
		if errors.Is(err, sdk.ErrLeaseNotFound) {
			k.lease.retire()
		}
		if err != nil {
			return err
		}
		if r.Succeeded {
			p.Mod, p.lease, k.suspects = r.Header.Revision, id, []int64{id}
			break
		}
		kv, _ := r.Results[0].Get.First()
		if kv.CreateRevision != p.Rev {
			return ErrGone
		}
		p.Mod, p.lease = kv.ModRevision, kv.Lease
	}
	return nil
}

// parked reports whether the key may be attached to a short lease.
func (p *Waiter) parked() bool { return len(p.parking.suspects) > 0 }

// unpark ends the use of the short lease. It does not move the key.
func (p *Waiter) unpark() {
	if l := p.parking.lease; l != nil {
		p.parking.lease = nil
		p.parking.revoked = l.release()
	}
}

// awaitRevocation waits briefly for the short lease to be revoked. A program that exits right
// afterwards then leaves no lease behind.
func (p *Waiter) awaitRevocation() {
	if p.parking.revoked != nil {
		select {
		case <-p.parking.revoked:
		case <-time.After(writeGrace):
		}
	}
}

// claimFront moves a parked key back to the session's lease, provided that the key is first in the
// whole queue.
func (p *Waiter) claimFront(ctx context.Context) (bool, error) {
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(p.Key, "=", p.Mod), p.isFirst()},
		Then: []sdk.Op{p.moveTo(p.cfg.Session.Lease())},
	}
	r, err := p.repeat(ctx, func() (sdk.TxnResult, error) { return p.write(ctx, t) })
	if errors.Is(err, sdk.ErrNoSpace) {
		// A full store rejects this write only if its condition failed. Waiter.attach finds out why
		// it failed.
		return false, nil
	}
	if err != nil || !r.Succeeded {
		return false, err
	}
	p.Mod, p.Header, p.parking.suspects = r.Header.Revision, r.Header, nil
	return true, nil
}

// expired reports whether any short lease used by the waiter has ended. That would explain why the
// waiter's key is missing.
func (p *Waiter) expired(ctx context.Context) bool {
	return slices.ContainsFunc(slices.Concat(p.parking.suspects, p.marking.leases), func(id int64) bool {
		_, err := outcome.Retry(ctx, func() (sdk.LeaseInfo, error) { return p.cfg.Session.Client().TimeToLive(ctx, id, false) })
		return errors.Is(err, sdk.ErrLeaseNotFound)
	})
}

// nonceKey matches a key that ends in a [Nonce], and captures the lease ID in the nonce.
var nonceKey = lazyregexp.New(`/([0-9a-f]{1,16})-[0-9a-f]{16}$`)

// sessionKey matches a key of the form NAME/LEASE and captures the lease ID. LEASE must have enough
// digits to be a randomly chosen ID.
var sessionKey = lazyregexp.New(`/([0-9a-f]{10,16})$`)

// SessionLease returns the lease of the session that owns kv, even while the key is parked.
func SessionLease(kv sdk.KV) int64 {
	m := nonceKey.FindStringSubmatch(kv.Key)
	if m == nil && kv.Version > 1 { // a parked key has been written at least twice
		m = sessionKey.FindStringSubmatch(kv.Key)
	}
	if m != nil && kv.Lease != 0 {
		if lease, err := strconv.ParseInt(m[1], 16, 64); err == nil {
			return lease
		}
	}
	return kv.Lease
}
