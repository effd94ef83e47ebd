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

	"github.com/musterhq/muster/internal/retry"
	"github.com/musterhq/muster/internal/waitkey"
	"github.com/musterhq/muster/recipes/internal/outcome"
	"github.com/musterhq/muster/sdk"
)

// fenceTime is how long a fence stays. It is short, because a finished call must leave no key.
const fenceTime = 4 * time.Second

// narrowGrants remembers the clients and prefixes for which a fence was denied. Forgetting one
// costs a denied request.
var narrowGrants [1024]atomic.Pointer[queueUser]

// queueUser identifies a client of one wait queue. The weak pointer differs from that of a later
// client at the same address.
type queueUser struct {
	client weak.Pointer[sdk.Client]
	prefix string
}

func narrowSlot(c Config) (*atomic.Pointer[queueUser], queueUser) {
	user := queueUser{weak.Make(c.Session.Client()), c.Prefix}
	return &narrowGrants[maphash.Comparable(grantSeed, user)%uint64(len(narrowGrants))], user
}

// hasNarrowGrant reports whether a fence is known to be denied.
func hasNarrowGrant(c Config) bool {
	slot, user := narrowSlot(c)
	known := slot.Load()
	return known != nil && *known == user
}

// siblingKey returns the key NAME\x00suffix for the prefix NAME/. It cannot be under the prefix,
// where every key blocks the queue.
func siblingKey(prefix, suffix string) string {
	return strings.TrimSuffix(prefix, "/") + "\x00" + suffix
}

// fenceKey returns the fence for the key with this name. It returns "" if the user may not read
// it, or if the revocation of the session's lease will stop late requests anyway.
func fenceKey(ctx context.Context, c Config, name string) string {
	if hasNarrowGrant(c) || isRemote(ctx) || waitkey.HasPrivateSession(ctx) {
		return ""
	}
	return siblingKey(c.Prefix, name)
}

// writeFenced sends a creation once, on the condition that the fence does not exist. If the user's
// grants do not cover the fence, it sends the creation without that condition.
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
		slot, user := narrowSlot(p.cfg)
		slot.Store(&user)
	}
	return r, err
}

// removeInDoubt deletes a key that a delayed request could create again. It sets the fence in the
// same transaction, unless permissions or a full store prevent that.
func (p *Waiter) removeInDoubt(ctx context.Context, first bool) error {
	s := p.cfg.Session
	plain := sdk.Txn{If: []sdk.Cmp{sdk.CmpCreate(p.Key, ">", 0)}, Then: []sdk.Op{sdk.OpDelete(p.Key)}}
	// If the only creation in doubt turns out to have been executed, none is left.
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

// removeLateCopies deletes the fence after fenceTime. From then on, it deletes the key whenever a
// delayed request has created it after a revision.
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
	for AwaitEvent(ctx, c, p.Key, after, nil, sdk.WithFilterDelete()) == nil {
		if !remove(p.Key) {
			return
		}
	}
}
