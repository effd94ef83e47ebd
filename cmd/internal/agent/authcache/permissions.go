package authcache

import (
	"context"
	"net/netip"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/auth"
)

// MayRead returns nil if the context's caller may read the keys with a prefix. Call it after taking
// the snapshot that will be returned to the caller.
func (c *Callers) MayRead(ctx context.Context, prefix string) error {
	return c.check(ctx, Question{Key: prefix})
}

// MayReadFrom is like MayRead for a caller on another host. It returns [ErrGuessing] if too many
// wrong passwords for the caller's user have come from that address.
func (c *Callers) MayReadFrom(ctx context.Context, ip netip.Addr, prefix string) error {
	return c.guesses.fromAddress(ip, CallerOf(ctx), func() error { return c.MayRead(ctx, prefix) })
}

// MayWrite returns nil if the context's caller may write a key.
func (c *Callers) MayWrite(ctx context.Context, key string) error {
	return c.check(ctx, Question{Key: key, Write: true})
}

func (c *Callers) check(ctx context.Context, q Question) error {
	cl := CallerOf(ctx)
	if cl == nil {
		return c.Check(ctx, &Caller{}, q)
	}
	err := c.Check(ctx, cl, q)
	if err == nil && cl.SentPassword() && cl.session.Load() == nil && c.Status().UsersOn {
		// The check succeeded without a login, so the password must have matched a cached
		// permission decision.
		c.markVerified(cl)
	}
	return err
}

// MayReadAs returns nil if a user who has registered a health check may read the keys with a
// prefix.
func (c *Callers) MayReadAs(ctx context.Context, user, prefix string) error {
	ask := func(ctx context.Context, q Question) error { return c.checkRegistrant(ctx, user, q) }
	return c.Check(ctx, &Caller{Name: user, Registrant: true, Ask: ask}, Question{Key: prefix})
}

// MayReadRange returns nil if the cached accounts let the holder of a token read a range of keys,
// and otherwise an error for an etcd client. It never asks the cluster, so call [Accounts.Confirm]
// first unless the cluster is unreachable. It requires [Callers.OpenAccounts].
func (c *Callers) MayReadRange(token string, key, end []byte) error {
	in := c.LoginOf(token)
	epoch, known := c.accounts.lookup(in.User())
	switch {
	case !c.accounts.isUsable(epoch):
		return ErrUnconfirmed
	case !epoch.Enabled:
		return nil
	case in == nil || time.Since(time.Unix(0, in.used.Load())) > TokenIdle:
		return rpctypes.ErrGRPCInvalidAuthToken // this error makes clients log in again
	case known.password != in.password || known.epoch != epoch.Epoch:
		return ErrUnconfirmed
	case auth.Granted(known.Reads...).Read(key, end) != nil:
		return rpctypes.ErrGRPCPermissionDenied
	}
	in.SetUsed(time.Now())
	return nil
}
