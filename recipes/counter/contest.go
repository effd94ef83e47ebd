package counter

import (
	"context"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/sdk"
)

const (
	// starvation is how long an addition may lose conflicts before it claims the counter.
	starvation = 250 * time.Millisecond
	// yieldTime is how long the last writer leaves a claimed counter alone. It exceeds the round trip
	// of a distant client.
	yieldTime = starvation
)

// A contest paces the attempts of one addition.
//
// Attempts come in pairs, with a backoff between pairs. The first of a pair uses a remembered value,
// so its failure says only that someone has added since. It reads the current value, and the second
// attempt follows at once.
//
// Backoff alone would let a client that adds in a loop starve the others, above all distant ones.
// The first attempt of a starving addition therefore claims the counter: it rewrites the key with
// its current value. The looping client's next attempt fails, and that client yields.
type contest struct {
	backoff retry.Backoff
	second  bool      // the next attempt is the second of its pair
	since   time.Time // when the first backoff began
}

// newContest returns the state before the first attempt. The longest backoff has to spread the
// attempts of hundreds of clients; it is reached only after about as long a wait.
func newContest() contest {
	return contest{backoff: retry.Backoff{First: 4 * time.Millisecond, Max: 4 * time.Second, Jitter: 1}}
}

// starving reports whether the next attempt should claim the counter if it fails.
func (c *contest) starving() bool {
	return !c.second && !c.since.IsZero() && time.Since(c.since) > starvation
}

// lost waits until the next attempt is due, and reports whether ctx is still active. took is the
// duration of the failed attempt, and claimed is set if only a claim made it fail.
func (c *contest) lost(ctx context.Context, took time.Duration, claimed bool) bool {
	if claimed && !c.starving() {
		c.second = false
		return retry.Sleep(ctx, yieldTime)
	}
	if c.second = !c.second; c.second {
		return ctx.Err() == nil
	}
	if c.since.IsZero() {
		c.since = time.Now()
	}
	// Competing additions need several round trips to get out of each other's way.
	c.backoff.Raise(min(8*took, starvation))
	return c.backoff.Wait(ctx)
}

// claim returns an operation that changes the key's revision and nothing else, if the key exists.
func claim(key string) sdk.Op {
	return sdk.OpTxn(sdk.Txn{
		If:   []sdk.Cmp{sdk.CmpVersion(key, ">", 0)},
		Then: []sdk.Op{sdk.OpPut(key, nil, sdk.WithIgnoreValue(), sdk.WithIgnoreLease())},
	})
}
