package registrar

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/client/localnode"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

// The reconciler's calls to the store go through the lease holder, which renews the lease while
// they wait, and fails them once the cluster was restored or replaced.

// timeout returns the timeout of one store call. It is short enough that several calls fit between
// two renewals of the lease.
func (h *leaseHolder) timeout() time.Duration {
	return min(5*time.Second, max(time.Second, h.ttl/6))
}

func (h *leaseHolder) call(ctx context.Context, fn func(context.Context) error) error {
	return h.callBatch(ctx, 0, fn)
}

// callBatch is like the method call, but extends the timeout for a batch of n instances. A batch
// takes one transaction per 50 instances.
func (h *leaseHolder) callBatch(ctx context.Context, n int, fn func(context.Context) error) error {
	bounded, cancel := h.withTimeout(ctx, h.timeout()+time.Duration(n/50)*100*time.Millisecond)
	defer cancel()
	if h.historyChanged() {
		return errNewHistory
	}
	return h.noteResult(h.renewDuring(ctx, func() error { return fn(bounded) }))
}

// minPatientTTL is the shortest lease that leaves time to wait for a member. One that is cut off from
// the others takes several seconds to say so.
const minPatientTTL = 20 * time.Second

// withTimeout returns the context for a store call. The SDK's client waits longer for a slow member, if
// the lease allows that.
func (h *leaseHolder) withTimeout(ctx context.Context, timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx = clientinfo.Background(ctx, timeout)
	if h.ttl >= minPatientTTL {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, timeout)
}

// noteResult records the result of a store call, and returns the error for its caller.
func (h *leaseHolder) noteResult(err error) error {
	if err == nil || isRejection(err) {
		h.lastContact.Store(time.Now().UnixNano())
	}
	if h.historyChanged() {
		return errNewHistory
	}
	return err
}

// isLeaseDenial reports whether another lease may work in place of the one whose request has failed.
func isLeaseDenial(err error) bool {
	return errors.Is(err, sdk.ErrPermissionDenied) && localnode.RefusalOf(err) == nil
}

// keys returns the keys that the lease holds.
func (h *leaseHolder) keys(ctx context.Context) ([]string, error) {
	keys, err := h.keysOf(ctx, h.id)
	if isLeaseDenial(err) {
		return nil, errLeaseDenied
	}
	return keys, err
}

func (h *leaseHolder) keysOf(ctx context.Context, lease int64) (keys []string, err error) {
	err = h.call(ctx, func(ctx context.Context) (err error) {
		keys, err = h.store.Keys(ctx, lease)
		return err
	})
	return keys, err
}
