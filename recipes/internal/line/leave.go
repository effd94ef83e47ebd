package line

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/musterhq/muster/recipes/internal/settle"
	"github.com/musterhq/muster/sdk"
)

const (
	// cleanupTime is how long a failed call waits for its cleanup before it returns.
	cleanupTime = 5 * time.Second
	// lateTime bounds the watch for a late copy of a creation, and the cleanup of a borrowed lease.
	lateTime = 10 * time.Minute
)

// Leave deletes the key if it is still this place's. It retries until ctx or the session ends,
// because a key that stays blocks every waiter behind it.
func (p *Place) Leave(ctx context.Context) error {
	s := p.cfg.Session
	retrying, cancel := Join(ctx, s)
	defer cancel()
	_, err := settle.Retry(retrying, func() (struct{}, error) { return struct{}{}, p.remove(ctx, p.Guard()) })
	return err
}

// remove makes one attempt to delete the key. A shared key is deleted only if guard holds. Any
// other key has a name that is used once, so a plain deletion is enough.
func (p *Place) remove(ctx context.Context, guard []sdk.Cmp) error {
	c := p.cfg.Session.Client()
	first := p.removals.Add(1) == 1 // a later attempt cannot tell who deleted the key
	if p.cfg.Shared {
		r, err := c.Txn(ctx, sdk.Txn{If: guard, Then: []sdk.Op{sdk.OpDelete(p.Key)}})
		if first && err == nil && !r.Succeeded {
			p.missing.Store(true)
		}
		return err
	}
	r, err := c.Delete(ctx, p.Key)
	if first && err == nil && r.Deleted == 0 {
		p.missing.Store(true)
	}
	if err == nil && p.doubt {
		go p.removeLateCopies(context.WithoutCancel(ctx), r.Header.Revision)
	}
	return err
}

// removeLateCopies deletes the key whenever a delayed request creates it again after a revision.
func (p *Place) removeLateCopies(ctx context.Context, after int64) {
	ctx, cancel := context.WithTimeout(ctx, lateTime)
	defer cancel()
	ctx, stop := Join(ctx, p.cfg.Session)
	defer stop()
	c := p.cfg.Session.Client()
	for Until(ctx, c, p.Key, after, nil, sdk.WithFilterDelete()) == nil {
		r, err := settle.Retry(ctx, func() (sdk.DeleteResult, error) { return c.Delete(ctx, p.Key) })
		if err != nil {
			return
		}
		after = r.Header.Revision
	}
}

// cleanUp gives up the place of a failed call. The session may live on, so a deletion that takes
// longer than cleanupTime continues in the background.
func (p *Place) cleanUp(ctx context.Context) {
	s := p.cfg.Session
	ownsKey := p.Rev != 0 && !p.found || p.doubt && !p.cfg.Shared
	if !ownsKey {
		return
	}
	ctx = context.WithoutCancel(ctx)
	var cancel context.CancelFunc
	switch {
	case p.cfg.Borrowed:
		ctx, cancel = context.WithTimeout(ctx, lateTime)
	case p.cfg.Shared: // a later call on the session may use the key again
		ctx, cancel = context.WithTimeout(ctx, cleanupTime)
	default:
		ctx, cancel = Join(ctx, s)
	}
	if !p.cfg.Borrowed && s.Err() != nil {
		go func() {
			defer cancel()
			p.revokeParking(context.WithoutCancel(ctx)) // any other key goes with the session's lease
		}()
		return
	}
	done := make(chan struct{})
	finish := sync.OnceFunc(func() { close(done) })
	go func() {
		defer cancel()
		defer finish()
		p.revokeParking(ctx)
		for begun := time.Now(); ; {
			guard := []sdk.Cmp{sdk.CmpMod(p.Key, "=", p.Mod)}
			if p.cfg.Shared && time.Since(begun) >= cleanupTime {
				// The caller may have tried again on an older member, which adopts the key without
				// rewriting it. The key is certainly not held only while an earlier one exists.
				if p.front {
					return
				}
				guard = append(guard, sdk.CmpCreate(p.head.Key, "=", p.head.CreateRevision))
			}
			attempt, stop := context.WithTimeout(ctx, cleanupTime)
			err := p.remove(attempt, guard)
			stop()
			if err == nil || errors.Is(err, sdk.ErrClosed) {
				return
			}
			if !sdk.IsTransient(err) {
				finish() // report a lost permission at once, but delete the key if it is restored
			}
			if !settle.Pause(ctx, time.Second/2) {
				return
			}
		}
	}()
	timeout := time.NewTimer(cleanupTime)
	defer timeout.Stop()
	select {
	case <-done:
	case <-timeout.C:
	}
}
