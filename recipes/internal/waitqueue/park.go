package waitqueue

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/clientinfo"
	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/waitkey"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// parkDelay is how long a key waits before it is parked, that is, moved to a short lease. Shorter
// waits cost no additional writes.
const parkDelay = 20 * time.Millisecond

// errExpired means that a waiter lost its place because its short lease was not renewed in time.
var errExpired = errors.New("the waiter's key expired because its lease was not renewed in time")

type remoteKey struct{}

// WithParking returns a context for a server that waits on behalf of a remote caller. [Enter] then
// parks the key as with Config.Park, but on an unshared short lease, because the server's client
// acts for many users. The server must have granted the session's lease for this one request, and
// must revoke that lease if the request fails.
func WithParking(ctx context.Context) context.Context {
	return context.WithValue(ctx, remoteKey{}, true)
}

func isRemote(ctx context.Context) bool { return ctx.Value(remoteKey{}) != nil }

// parking is the state of a key that waits on a short lease.
type parking struct {
	due     time.Time       // when to park or mark the key
	lease   *shortLease     // the short lease in use; nil after unpark
	revoked <-chan struct{} // closed when the revocation that unpark started is done
	// suspects lists the short leases that the key may be attached to. Unless the list is empty,
	// the key must be rewritten before it is held, so that a delayed request cannot park it again.
	suspects []int64
}

// Block calls the function watch, which must return when the queue should be read again. While
// watch runs, Block moves the key to a short lease or writes a mark for it. If that write must be
// retried, Block returns nil early.
func (p *Waiter) Block(ctx context.Context, watch func(context.Context) error) error {
	if p.cfg.Session.TTL() <= ParkTTL || !p.cfg.Park && !p.cfg.Borrowed && !isRemote(ctx) {
		return watch(ctx)
	}
	if p.parking.due.IsZero() {
		p.parking.due = time.Now().Add(parkDelay)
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

// attachShortLease parks the waiter's key on a short lease, or writes a mark on one, and returns
// that lease if there is one. A shared key only gets a mark: if it were parked, another call that
// reuses the key would lose it when the short lease ends.
func (p *Waiter) attachShortLease(ctx context.Context) (*shortLease, error) {
	if p.cfg.Shared {
		return p.mark(ctx)
	}
	// Park a key only if it can move back to the session's lease while the store is full. Members
	// that report a history ID allow that move, and other members do not.
	if p.cfg.Session.Client().History() == "" || len(p.Key)+len(p.Value) > waitkey.MaxParked {
		return nil, nil
	}
	err := p.park(ctx)
	return p.parking.lease, err
}

// checkSession renews the session's lease frequently in order to notice its revocation. Revoking
// that lease does not delete a parked key, so the watch would not notice.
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
		lease, err := useShortLease(ctx, leaseUser{client: c}, isRemote(ctx) || !clientinfo.Allowed(ctx, c.Conn()))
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

// awaitRevocation waits briefly for the short lease to be revoked, so that a program that exits
// next leaves no lease behind.
func (p *Waiter) awaitRevocation() {
	if p.parking.revoked != nil {
		select {
		case <-p.parking.revoked:
		case <-time.After(writeGrace):
		}
	}
}

// claimFront moves a parked key to the session's lease if it is first in the whole queue.
func (p *Waiter) claimFront(ctx context.Context) (bool, error) {
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(p.Key, "=", p.Mod), p.isFirst()},
		Then: []sdk.Op{p.moveTo(p.cfg.Session.Lease())},
	}
	r, err := p.repeat(ctx, func() (sdk.TxnResult, error) { return p.write(ctx, t) })
	if errors.Is(err, sdk.ErrNoSpace) {
		return false, nil // the condition failed; Waiter.attach finds out why
	}
	if err != nil || !r.Succeeded {
		return false, err
	}
	p.Mod, p.Header, p.parking.suspects = r.Header.Revision, r.Header, nil
	return true, nil
}

// expired reports whether any short lease used by the waiter has ended, which explains why its key
// is missing.
func (p *Waiter) expired(ctx context.Context) bool {
	return slices.ContainsFunc(slices.Concat(p.parking.suspects, p.marking.leases), func(id int64) bool {
		_, err := outcome.Retry(ctx, func() (sdk.LeaseInfo, error) { return p.cfg.Session.Client().TimeToLive(ctx, id, false) })
		return errors.Is(err, sdk.ErrLeaseNotFound)
	})
}

// nonceKey matches a key that ends in a [Nonce], and captures the lease ID in the nonce.
var nonceKey = regexp.MustCompile(`/([0-9a-f]{1,16})-[0-9a-f]{16}$`)

// sessionKey matches a key of the form NAME/LEASE, where LEASE is long enough to be a randomly
// chosen lease ID. It captures that ID.
var sessionKey = regexp.MustCompile(`/([0-9a-f]{10,16})$`)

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
