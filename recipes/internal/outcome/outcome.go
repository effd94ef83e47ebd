// Package outcome retries writes until their outcome is known. A write whose response is lost may
// have been executed or may still be, so it must be conditional and take effect at most once.
package outcome

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/sdk"
)

// Do calls the given function, and retries until ctx ends for as long as the call's outcome is
// unknown or the member is overloaded. If the result doubt is true, an earlier attempt may have
// been executed. In that case r may be the response to a duplicate request, and any error also
// matches sdk.ErrUnknownOutcome.
func Do[T any](ctx context.Context, call func() (T, error)) (r T, doubt bool, err error) {
	backoff := newBackoff(10 * time.Millisecond)
	for {
		r, err = call()
		switch {
		case errors.Is(err, sdk.ErrUnknownOutcome):
			doubt = true
		case !errors.Is(err, sdk.ErrTooManyRequests):
			return r, doubt, uncertain(doubt, err)
		}
		if !backoff.Wait(ctx) {
			return r, doubt, uncertain(doubt, err)
		}
	}
}

func uncertain(doubt bool, err error) error {
	if err == nil || !doubt || errors.Is(err, sdk.ErrUnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w: then %w", sdk.ErrUnknownOutcome, err)
}

// Txn runs a transaction and retries it as [Do] does. If the result doubt is true, an earlier
// attempt may have succeeded and caused the comparisons of a later attempt to fail. The caller must
// then not conclude that nothing was written.
func Txn(ctx context.Context, c *sdk.Client, t sdk.Txn) (r sdk.TxnResult, doubt bool, err error) {
	return Do(ctx, func() (sdk.TxnResult, error) { return c.Txn(ctx, t) })
}
