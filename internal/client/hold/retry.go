package hold

import (
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
)

// RetryDelay returns how long a queue's item waits after the given attempt has failed, unless its worker
// sets a delay. The default ten attempts span over eight minutes.
func RetryDelay(attempt int) time.Duration {
	if attempt <= 1 {
		return 0
	}
	return retry.Backoff{First: time.Second, Max: 5 * time.Minute}.Delay(attempt - 1)
}

// SpreadDelays returns, in random order, the extra delays that separate the items of a worker that
// has died. They are whole seconds, because leases are.
func SpreadDelays() []time.Duration {
	delays := make([]time.Duration, 6)
	for i, seconds := range rand.Perm(len(delays)) {
		delays[i] = time.Duration(seconds) * time.Second
	}
	return delays
}
