// Package contest paces clients that compete to update one key with a conditional write.
package contest

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// starvation is how long an update may lose conflicts before it claims the key.
	starvation = 250 * time.Millisecond
	// yieldTime is how long the last writer leaves a claimed key alone. It exceeds the round trip
	// of a distant client.
	yieldTime = starvation
)

// A Contest paces the attempts of one update.
//
// Attempts come in pairs, with a backoff between pairs. The first of a pair uses a remembered value,
// so its failure says only that someone has written since. It reads the current value, and the second
// attempt follows at once.
//
// Backoff alone would let a client that writes in a loop starve the others, above all distant ones.
// The first attempt of a starving update therefore claims the key: it rewrites the key with
// its current value. The looping client's next attempt fails, and that client yields.
type Contest struct {
	backoff retry.Backoff
	second  bool      // the next attempt is the second of its pair
	since   time.Time // when the first backoff began
}

// New returns the state before the first attempt. The longest backoff has to spread the
// attempts of hundreds of clients; it is reached only after about as long a wait.
func New() Contest {
	return Contest{backoff: retry.Backoff{First: 4 * time.Millisecond, Max: 4 * time.Second, Jitter: 1}}
}

// Resumes reports whether the next attempt follows a backoff, so that it will probably fail.
func (c *Contest) Resumes() bool { return !c.second && !c.since.IsZero() }

// Starving reports whether the next attempt should claim the key if it fails.
func (c *Contest) Starving() bool {
	return c.Resumes() && time.Since(c.since) > starvation
}

// Lost waits until the next attempt is due, and reports whether ctx is still active. took is the
// duration of the failed attempt, and claimed is set if only a claim made it fail.
func (c *Contest) Lost(ctx context.Context, took time.Duration, claimed bool) bool {
	if claimed && !c.Starving() {
		c.second = false
		return retry.Sleep(ctx, yieldTime)
	}
	if c.second = !c.second; c.second {
		return ctx.Err() == nil
	}
	if c.since.IsZero() {
		c.since = time.Now()
	}
	// Competing updates need several round trips to get out of each other's way.
	c.backoff.Raise(min(8*took, starvation))
	return c.backoff.Wait(ctx)
}

// Claim returns an operation that changes the key's revision and nothing else, if the key exists.
func Claim(key string) sdk.Op {
	return sdk.OpTxn(sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpVersion(key, ">", 0)},
		Then: []sdk.Op{sdk.OpPut(key, nil, sdk.WithIgnoreValue(), sdk.WithIgnoreLease())},
	})
}
