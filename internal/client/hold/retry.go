package hold

import (
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

const (
	// SpreadSlots is the number of different delays that [SpreadDelay] has for one number of losses.
	SpreadSlots = 6
	// ConnectionClosed is the reason of a nack on behalf of a worker that has gone. The queue counts
	// it as a lost worker, and adds a [SpreadDelay].
	ConnectionClosed = "the worker closed its connection"

	maxRetryDelay = 5 * time.Minute
)

// RetryDelay returns how long a queue's item waits after the given attempt has failed, unless its worker
// sets a delay. The default ten attempts span over eight minutes.
func RetryDelay(attempt int) time.Duration {
	if attempt <= 1 {
		return 0
	}
	return retry.Backoff{First: time.Second, Max: maxRetryDelay}.Delay(attempt - 1)
}

// SpreadDelay returns the extra delay for an item that has lost the given number of workers in a
// row. Items in different slots, from 0 to SpreadSlots-1, are a second apart, because leases last
// whole seconds. From the third loss on that distance doubles, to separate longer jobs too.
func SpreadDelay(slot, losses int) time.Duration {
	step := retry.Backoff{First: time.Second, Max: maxRetryDelay / (SpreadSlots - 1)}
	return time.Duration(slot) * step.Delay(losses-2)
}
