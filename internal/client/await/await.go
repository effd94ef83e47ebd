// Package await holds what clients share when they wait: for a change of some keys, or for their
// turn at a lock.
package await

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/sdk"
)

// Event watches key for events after the given revision. It blocks until the callback "matches"
// returns true for an event, or until events may have been lost to a compaction. A nil callback
// accepts any event. Event returns an error if ctx ends or the watch fails.
func Event(ctx context.Context, c *sdk.Client, key string, after int64, matches func(sdk.Event) bool, opts ...sdk.Option) error {
	for b, err := range c.Watch(ctx, key, append(opts, sdk.WithRev(after+1))...) {
		if errors.Is(err, sdk.ErrCompacted) {
			return nil
		}
		if err != nil {
			return err
		}
		if matches == nil && len(b.Events) > 0 || matches != nil && slices.ContainsFunc(b.Events, matches) {
			return nil
		}
	}
	return context.Cause(ctx)
}

// ErrUnrelated means that a key under a recipe's prefix was not written by the recipe.
var ErrUnrelated = errors.New("blocked by an unrelated key")
