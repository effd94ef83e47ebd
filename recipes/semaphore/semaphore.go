package semaphore

import (
	"context"

	"github.com/musterhq/muster/recipes/internal/permitqueue"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/sdk"
)

var (
	// ErrBusy is returned by TryAcquire if it would have to wait.
	ErrBusy = permitqueue.ErrBusy
	// ErrLimit reports that no limit is known, that the given limit differs from the stored one, or
	// that the limit does not allow the requested number of permits.
	ErrLimit = permitqueue.ErrLimit
	// ErrNotHeld reports that the permits have been lost or released.
	ErrNotHeld = permitqueue.ErrNotHeld
	// ErrReleased is the cause that [Permit.Context] reports after Release.
	ErrReleased = permitqueue.ErrReleased
)

// A Semaphore is a named pool of permits.
type Semaphore struct{ queue permitqueue.Semaphore }

// New returns the semaphore with the given name and number of permits. If limit is 0, the semaphore
// uses the limit that is stored in the cluster. A trailing slash in name is ignored. New sends no
// request.
func New(s *sdk.Session, name string, limit int) *Semaphore {
	return &Semaphore{permitqueue.New(s, name, limit)}
}

// Acquire blocks until it can acquire n permits at once. Waiters are served in order of arrival. If
// ctx or the session ends first, Acquire withdraws from the queue and returns the cause. It returns
// [ErrLimit] if n is below 1 or above the limit, or if the stored limit differs from the one given
// to New.
func (s *Semaphore) Acquire(ctx context.Context, n int) (*Permit, error) {
	return s.enter(ctx, n, true)
}

// TryAcquire acquires n permits if they are free and there is no waiter, and returns [ErrBusy]
// otherwise.
func (s *Semaphore) TryAcquire(ctx context.Context, n int) (*Permit, error) {
	return s.enter(ctx, n, false)
}

func (s *Semaphore) enter(ctx context.Context, n int, block bool) (*Permit, error) {
	h, err := s.queue.Acquire(ctx, n, block)
	if err != nil {
		return nil, err
	}
	return &Permit{h}, nil
}

// A Permit is one or more permits that were acquired together.
type Permit struct{ held *waitqueue.Held }

// Context returns a context for the protected work. The context ends when the permits can no longer
// be relied on, with one of these causes:
//
//   - ErrReleased after Release;
//   - ErrNotHeld if the key is deleted;
//   - sdk.ErrSessionLost if the session's deadline passes, which happens before the lease expires.
//
// The context also ends if the client loses permission to read the key, but possibly not until the
// key next changes.
func (p *Permit) Context() context.Context { return p.held.Context() }

// Token returns a token that increases in the order in which permits were requested. Its epoch is 0.
func (p *Permit) Token() sdk.Token { return p.held.Token() }

// Key returns the holder's key.
func (p *Permit) Key() string { return p.held.Key() }

// Guard returns comparisons for [sdk.Txn.If] that fail once the permits are lost or released.
func (p *Permit) Guard() []sdk.Cmp { return p.held.Guard() }

// Verify checks with a linearizable read that the permits are still held. It returns nil if so,
// ErrNotHeld or sdk.ErrSessionLost if not, and any other error if the check failed.
func (p *Permit) Verify(ctx context.Context) error { return p.held.Verify(ctx) }

// Release releases the permits and ends the context that Permit.Context returns. It waits for the
// holder's key to be deleted until ctx ends, or for 5 s if ctx has no deadline. Even if ctx has
// already ended, it waits for up to a second. An unfinished deletion continues in the background
// until the session ends. Release may be called again to get the result.
func (p *Permit) Release(ctx context.Context) error { return p.held.Leave(ctx) }
