// Package outcome finds out what became of a write. A write whose answer is lost may have been executed, or may yet be; made
// conditional so that it takes effect once, it is sent again until somebody says.
package outcome

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/musterhq/muster/sdk"
)

// Do repeats a call while its outcome is unknown or members are too busy, until ctx ends. doubt tells that an earlier try may
// have been executed: then the last one's answer can be that of a repetition, and its error is sdk.ErrUnknownOutcome, too.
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

// uncertain adds to an error that something may have been done all the same.
func uncertain(doubt bool, err error) error {
	if err == nil || !doubt || errors.Is(err, sdk.ErrUnknownOutcome) {
		return err
	}
	return fmt.Errorf("%w: then %w", sdk.ErrUnknownOutcome, err)
}

// Txn is Do for a transaction. If doubt is true, failed compares may be the effect of an earlier
// attempt: the caller must not conclude that nothing was written.
func Txn(ctx context.Context, c *sdk.Client, t sdk.Txn) (r sdk.TxnResult, doubt bool, err error) {
	return Do(ctx, func() (sdk.TxnResult, error) { return c.Txn(ctx, t) })
}

// Passing reports whether err is transient. It is [sdk.IsTransient].
func Passing(err error) bool { return sdk.IsTransient(err) }
