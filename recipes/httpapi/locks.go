package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/musterhq/muster/internal/base/ctxutil"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/lazyregexp"
	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/recipes/internal/permitqueue"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

// lock serves both lock and election requests. An election is implemented as a lock: the leader is
// the lock's holder, and stores its value in its key.
func (c *call) lock(ctx context.Context) error {
	return c.grant(ctx, func(s *sdk.Session) (acquired, error) {
		prefix, lane := waitqueue.Locate(c.q.PathValue("name"))
		place, err := await(ctx, c, func(ctx context.Context, wait bool) (*waitqueue.Waiter, error) {
			enter := waitqueue.EnterIfEmpty
			if wait {
				enter = waitqueue.Enter
			}
			place, err := enter(ctx, waitqueue.Config{
				Session: s, Prefix: prefix, Lane: lane, Value: c.body, Strict: true, Remote: true,
			})
			return place, c.busyIf(err, waitqueue.ErrTaken)
		})
		if err != nil {
			return acquired{}, err
		}
		response := holdOf(sdk.Token{Revision: place.Rev}, leaseOf(s), place.Key)
		return acquired{response: response, verify: place.Verify}, nil
	})
}

// waiterName matches the last part of a holder's or waiter's key, after the lock's prefix. It starts
// with a slash if its client's name for the lock ends in one.
var waiterName = lazyregexp.New(`^/?[0-9a-f]{1,16}(-[0-9a-f]{16})?$`)

// busyIf returns errBusy if err matches the given sentinel error. It returns any other error
// unchanged. If the request was blocked by a key that belongs to neither a holder nor a waiter, the
// returned error also names that key.
func (c *call) busyIf(err, busy error) error {
	if !errors.Is(err, busy) || errors.Is(err, waitqueue.ErrUnrelated) {
		return err
	}
	if b, ok := errors.AsType[*waitqueue.Blocked](err); ok && !waiterName.MatchString(strings.TrimPrefix(b.Key, c.name+"/")) {
		return &waitqueue.Blocked{Key: b.Key, Err: errBusy}
	}
	return errBusy
}

func (c *call) acquirePermits(ctx context.Context) error {
	return c.grant(ctx, func(s *sdk.Session) (acquired, error) {
		sem, n := permitqueue.New(s, c.name, int(c.numbers[limit])), int(c.numbers[permits])
		sem.Remote = true
		permit, err := await(ctx, c, func(ctx context.Context, wait bool) (*waitqueue.Held, error) {
			permit, err := sem.Acquire(ctx, n, wait)
			return permit, c.busyIf(err, permitqueue.ErrBusy)
		})
		if errors.Is(err, sdk.ErrPermissionDenied) {
			err = errors.Join(httpx.Errorf(http.StatusForbidden, "permission denied: %s", waitqueue.GrantsFor(c.name)), err)
		}
		if err != nil {
			return acquired{}, err
		}
		return acquired{response: holdOf(permit.Token(), leaseOf(s), permit.Key()), verify: permit.Verify}, nil
	})
}

// findHeldKey returns the key of the request's lease. Its place depends on whether the request that
// created it ended the name in a slash; see waitqueue.Locate.
func (c *call) findHeldKey(ctx context.Context) (sdk.KV, error) {
	for _, separator := range []string{"/", "//"} {
		prefix := fmt.Sprintf("%s%s%x-", c.name, separator, c.numbers[lease])
		r, err := c.cfg.Client.Get(ctx, prefix, sdk.WithPrefix(), sdk.WithLimit(1))
		if kv, ok := r.First(); ok || err != nil {
			return kv, err
		}
	}
	return sdk.KV{}, errNotHeld
}

func (c *call) renew(ctx context.Context) error {
	kv, err := c.findHeldKey(ctx)
	if err != nil {
		return err
	}
	renewed, err := c.cfg.Client.KeepAliveOnce(ctx, kv.Lease)
	return c.respondRenewed(holdOf(sdk.Token{Revision: kv.CreateRevision}, renewed, kv.Key), err)
}

func (c *call) release(ctx context.Context) error {
	kv, err := c.findHeldKey(ctx)
	if err == nil {
		err = c.remove(ctx, kv)
	}
	return c.respond(nil, err)
}

// remove deletes a holder's key, and revokes its lease unless other keys are attached to it.
func (c *call) remove(ctx context.Context, kv sdk.KV) error {
	ctx, cancel := ctxutil.Context(ctx, closeTimeout) // finish even if the client disconnects
	defer cancel()
	client := c.cfg.Client
	if _, _, err := outcome.Txn(ctx, client, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(kv.Key)}}); err != nil {
		return err
	}
	if info, err := client.TimeToLive(ctx, kv.Lease, true); err == nil && len(info.Keys) == 0 {
		// if this fails, the lease has no keys, so it blocks nothing until it expires
		_ = client.Revoke(ctx, kv.Lease)
	}
	return nil
}

func (c *call) proclaim(ctx context.Context) error {
	for {
		kv, err := c.findHeldKey(ctx)
		if err != nil {
			return err
		}
		// The write is conditional, so that a delayed request cannot restore an older value.
		r, err := c.cfg.Client.Txn(ctx, sdk.Txn{
			If: []sdk.Cmp{sdk.CmpMod(kv.Key, "=", kv.ModRevision)}, Then: []sdk.Op{sdk.OpPut(kv.Key, c.body, sdk.WithLease(kv.Lease))},
		})
		if err != nil || r.Succeeded {
			return c.respond(nil, err)
		}
	}
}

// holder is the client that has a lock or leads an election.
type holder struct {
	Token    string `json:"token" doc:"The holder's fencing token."`
	Revision int64  `json:"revision" doc:"The token as a number."`
	Key      string `json:"key"`
	payload
}

func holderOf(l *election.Leader) holder {
	return holder{l.Token.String(), l.Token.Revision, l.Key, payloadOf(l.Value)}
}

func (c *call) observe(ctx context.Context) error {
	observer := election.NewObserver(c.cfg.Client, c.name)
	if httpx.WantsEvents(c.q) {
		return follow(ctx, c, observer.Observe, func(ev election.Event) error {
			if ev.Leader == nil {
				return c.events.Event("vacant", "", struct{}{})
			}
			awaitEncoding(ctx, ev.Leader.Value)
			return c.events.Event("holder", "", holderOf(ev.Leader))
		})
	}
	leader, ok, err := observer.Leader(ctx)
	if err == nil && !ok {
		err = httpx.Errorf(http.StatusNotFound, "%q has no holder", c.name)
	}
	awaitEncoding(ctx, leader.Value)
	return c.respond(holderOf(&leader), err)
}
