package hold

import (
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
