package waitqueue

import (
	"context"
	"errors"
	"hash/maphash"
	"slices"
	"strings"
	"sync/atomic"
	"time"
	"weak"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/client/await"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// fenceTime is how long a fence key, which blocks delayed requests, stays in the store. It is
// short, because a finished call must leave no key behind.
const fenceTime = 4 * time.Second

// narrowGrants caches the clients and prefixes whose permissions do not cover a fence key. An
// evicted entry costs only one more denied request.
var narrowGrants [userSlots]atomic.Pointer[queueUser]

// queueUser identifies a client of one wait queue. It uses a weak pointer, so that a later client
// that is allocated at the same address does not compare equal.
type queueUser struct {
	client weak.Pointer[sdk.Client]
	prefix string
}

func userOf(c Config) queueUser { return queueUser{weak.Make(c.Session.Client()), c.Prefix} }

// userSlots is the size of a cache that is indexed by queueUser.slot.
const userSlots = 1024

func (u queueUser) slot() uint64 { return maphash.Comparable(grantSeed, u) % userSlots }

// hasNarrowGrant reports whether the client is known to lack permission for the queue's fence keys.
func hasNarrowGrant(c Config) bool {
	user := userOf(c)
	known := narrowGrants[user.slot()].Load()
	return known != nil && *known == user
}

// siblingKey turns the prefix NAME/ into the key NAME\x00suffix. The key must be outside the
// prefix, because any key under the prefix would block the wait queue.
func siblingKey(prefix, suffix string) string {
	return strings.TrimSuffix(prefix, "/") + "\x00" + suffix
}

// fenceKey returns the fence key for the named waiter key. While the fence key exists, a delayed
// request cannot create the waiter key. fenceKey returns "" if the user may not read the fence key,
// or if revoking the session's lease will block delayed requests anyway.
func fenceKey(c Config, name string) string {
	if hasNarrowGrant(c) || c.Remote || c.Private {
		return ""
	}
	return siblingKey(c.Prefix, name)
}

// writeFenced sends the transaction that creates the waiter's key, on the condition that the fence
// key does not exist. If the user's permissions do not cover the fence key, it sends the
// transaction without that condition.
func (p *Waiter) writeFenced(ctx context.Context, t sdk.Txn) (sdk.TxnResult, error) {
	if p.fence == "" {
		return p.write(ctx, t)
	}
	fenced := t
	fenced.If = append(slices.Clip(t.If), sdk.CmpCreate(p.fence, "=", 0))
	r, err := p.write(ctx, fenced)
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return r, err
	}
	p.fence = ""
	if r, err = p.write(ctx, t); err == nil {
		user := userOf(p.cfg)
		narrowGrants[user.slot()].Store(&user)
	}
	return r, err
}

// removeInDoubt deletes the waiter's key while a delayed request could still create it again. To
// block such a request, it writes the fence key in the same transaction, unless permissions or a
// full store prevent that.
func (p *Waiter) removeInDoubt(ctx context.Context, first bool) error {
	s := p.cfg.Session
	plain := sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(p.Key, ">", 0)}, Then: []sdk.Op{sdk.OpDelete(p.Key)}}
	// Suppose that only one request had an unknown outcome. If the key exists, that request must
	// have created it, so no delayed request can still arrive.
	lastDoubt := p.Rev == 0 && p.doubts == 1
	t, fenced := plain, p.fence != ""
	if fenced {
		t.Else = []sdk.Op{sdk.OpPut(p.fence, nil, sdk.WithLease(s.Lease()))}
		if !lastDoubt {
			t.Then = slices.Concat(t.Then, t.Else)
		}
	}
	r, err := s.Client().Txn(ctx, t)
	if fenced && (errors.Is(err, sdk.ErrPermissionDenied) || errors.Is(err, sdk.ErrNoSpace) || errors.Is(err, sdk.ErrLeaseNotFound)) {
		fenced = false
		r, err = s.Client().Txn(ctx, plain)
	}
	if err != nil || lastDoubt && r.Succeeded {
		return err
	}
	if first && !r.Succeeded {
		p.missing.Store(true)
	}
	go p.removeLateCopies(context.WithoutCancel(ctx), r.Header.Revision, fenced)
	return nil
}

// removeLateCopies deletes the fence key after fenceTime. It then watches the waiter's key for
// changes after the given revision. Whenever a delayed request creates that key again, it deletes
// the key.
func (p *Waiter) removeLateCopies(ctx context.Context, after int64, fenced bool) {
	ctx, cancel := context.WithTimeout(ctx, lateTime)
	defer cancel()
	ctx, stop := Join(ctx, p.cfg.Session)
	defer stop()
	c := p.cfg.Session.Client()
	remove := func(key string) bool {
		r, err := outcome.Retry(ctx, func() (sdk.DeleteResult, error) { return c.Delete(ctx, key) })
		if key == p.Key {
			after = r.Header.Revision
		}
		return err == nil
	}
	if fenced && (!retry.Sleep(ctx, fenceTime) || !remove(p.fence)) {
		return
	}
	for await.Event(ctx, c, p.Key, after, nil, sdk.WithFilterDelete()) == nil {
		if !remove(p.Key) {
			return
		}
	}
}
