package line

import (
	"context"
	"errors"
	"regexp"
	"strconv"
	"time"

	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

// ParkTTL is the TTL of the lease that holds a parked key.
const ParkTTL = 5 * time.Second

// ErrParkingExpired means that a parked key expired because no member could be reached. The caller
// may enter the line again.
var ErrParkingExpired = errors.New("the waiting key expired during an outage")

type parkingKey struct{}

// WithParking returns a context under which [Enter] parks its key while it waits: the key moves to
// a short lease, and back to the session's lease before Enter returns. A server that waits for a
// remote caller uses it, so that its death does not block the line for the caller's whole TTL.
//
// The server must have granted the session's lease for this one request. A Shared key is never
// parked: another call could adopt it, and would lose it when the short lease expires.
func WithParking(ctx context.Context) context.Context {
	return context.WithValue(ctx, parkingKey{}, true)
}

type parking struct {
	lease int64                   // zero until the key is parked
	abort context.CancelCauseFunc // ends the wait
}

// runParked calls get with parking enabled. If the wait failed because of the short lease, it
// returns that reason.
func (p *Place) runParked(ctx context.Context, get func(context.Context) error) error {
	waiting, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	p.parking = &parking{abort: abort}
	err := get(waiting)
	if err == nil || ctx.Err() != nil || p.parking.lease == 0 {
		return err
	}
	if waiting.Err() != nil {
		return context.Cause(waiting)
	}
	if errors.Is(err, ErrGone) {
		if _, err := p.cfg.Session.Client().KeepAliveOnce(ctx, p.parking.lease); errors.Is(err, sdk.ErrLeaseNotFound) {
			return ErrParkingExpired
		}
	}
	return err
}

// Park moves the key to a short lease if Enter was called under [WithParking]. Config.Wait
// calls it before it blocks. Only the first call has an effect.
func (p *Place) Park(ctx context.Context) error {
	s := p.cfg.Session
	if p.parking == nil || p.parking.lease != 0 || s.TTL() <= ParkTTL {
		return nil
	}
	lease, err := settle.Retry(ctx, func() (sdk.Lease, error) { return s.Client().Grant(ctx, ParkTTL) })
	if err != nil {
		return err
	}
	p.parking.lease = lease.ID
	go p.renewParking(ctx)
	t := sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpMod(p.Key, "=", p.Mod)},
		Then: []sdk.Op{sdk.OpPut(p.Key, nil, sdk.WithIgnoreValue(), sdk.WithLease(lease.ID))},
		Else: []sdk.Op{sdk.OpGet(p.Key)},
	}
	r, _, err := settle.WaitTxn(ctx, s.Client(), t)
	switch {
	case errors.Is(err, sdk.ErrLeaseNotFound):
		return ErrParkingExpired
	case err != nil:
		return err
	case r.Succeeded:
		p.Mod, p.lease = r.Header.Revision, lease.ID
	default:
		if kv, _ := r.Results[0].Get.First(); kv.Lease == lease.ID { // an earlier attempt succeeded
			p.Mod, p.lease = kv.ModRevision, lease.ID
		}
	}
	return nil
}

// renewParking keeps the short lease alive until ctx ends. A waiter holds nothing, so it needs no
// local deadline and keeps its place through an outage. The session's lease is checked as well,
// because revoking it no longer deletes the key.
func (p *Place) renewParking(ctx context.Context) {
	s := p.cfg.Session
	renew := func(lease int64) error {
		ctx, cancel := context.WithTimeout(ctx, ParkTTL/2)
		defer cancel()
		_, err := s.Client().KeepAliveOnce(ctx, lease)
		return err
	}
	for settle.Pause(ctx, ParkTTL/4) {
		switch err := renew(p.parking.lease); {
		case err == nil:
			s.Heed(renew(s.Lease()))
		case errors.Is(err, sdk.ErrLeaseNotFound):
			p.parking.abort(ErrParkingExpired)
		case errors.Is(err, sdk.ErrPermissionDenied), errors.Is(err, sdk.ErrUnauthenticated):
			p.parking.abort(err)
		}
	}
}

// revokeParking revokes the short lease, if there is one. If that fails, the lease expires.
func (p *Place) revokeParking(ctx context.Context) {
	if p.parking == nil || p.parking.lease == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, ParkTTL)
	defer cancel()
	_ = p.cfg.Session.Client().Revoke(ctx, p.parking.lease)
}

// nonceKey matches a key that ends in a [Nonce], and captures its lease.
var nonceKey = regexp.MustCompile(`/([0-9a-f]{1,16})-[0-9a-f]{16}$`)

// SessionLease returns the lease of the session that owns kv, even while the key is parked.
func SessionLease(kv sdk.KV) int64 {
	if m := nonceKey.FindStringSubmatch(kv.Key); m != nil && kv.Lease != 0 {
		if lease, err := strconv.ParseInt(m[1], 16, 64); err == nil {
			return lease
		}
	}
	return kv.Lease
}
