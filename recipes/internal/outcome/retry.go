package outcome

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

// random is the source of jitter. Tests replace it.
var random = rand.Float64

func newBackoff(first time.Duration) retry.Backoff {
	b := retry.Jittered(first, time.Second)
	b.Rand = random
	return b
}

// Retry repeats call while it fails with a transient error ([sdk.IsTransient]), so that a blocking
// operation waits through an outage. The call must be safe to repeat. A permanent error is returned
// at once. If ctx ends first, the error wraps both the context's error and the last failure. If the
// outcome of any attempt was unknown, every error is also [sdk.ErrUnknownOutcome].
func Retry[T any](ctx context.Context, call func() (T, error)) (T, error) {
	doubt := false
	backoff := newBackoff(20 * time.Millisecond)
	for {
		r, err := call()
		if !sdk.IsTransient(err) {
			return r, uncertain(doubt, err)
		}
		doubt = doubt || errors.Is(err, sdk.ErrUnknownOutcome)
		if backoff.Wait(ctx) {
			continue
		}
		for _, reason := range []error{ctx.Err(), context.Cause(ctx)} {
			if !errors.Is(err, reason) {
				err = fmt.Errorf("%w: %w", reason, err)
			}
		}
		return r, uncertain(doubt, err)
	}
}

// Get reads like [sdk.Client.Get], but waits through an outage until ctx ends.
func Get(ctx context.Context, c *sdk.Client, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	return Retry(ctx, func() (sdk.GetResult, error) { return c.Get(ctx, key, opts...) })
}

// WaitTxn is like [Txn], but waits through an outage until ctx ends. The result "doubt" is true if
// an earlier attempt may have been executed. In that case r may be the result of executing the
// transaction a second time.
func WaitTxn(ctx context.Context, c *sdk.Client, t sdk.Txn) (r sdk.TxnResult, doubt bool, err error) {
	r, err = Retry(ctx, func() (sdk.TxnResult, error) {
		r, err := c.Txn(ctx, t)
		doubt = doubt || errors.Is(err, sdk.ErrUnknownOutcome)
		return r, err
	})
	return r, doubt, err
}

// NewSession is like [sdk.NewSession], but waits through an outage until ctx ends.
func NewSession(ctx context.Context, c *sdk.Client, opts ...sdk.SessionOption) (*sdk.Session, error) {
	return Retry(ctx, func() (*sdk.Session, error) { return sdk.NewSession(ctx, c, opts...) })
}
