package registrar

import (
	"time"

	"github.com/musterhq/muster/internal/retry"
)

const (
	minBackoff = 200 * time.Millisecond
	maxBackoff = 10 * time.Second
)

// backoff returns the delay after n consecutive failures. It doubles up to limit, and random in
// [0,1) spreads it over the upper half, so that registrars do not retry in step.
func backoff(n int, limit time.Duration, random float64) time.Duration {
	b := retry.Jittered(minBackoff, limit)
	b.Rand = func() float64 { return random }
	return b.Delay(n - 1)
}

// renewAfter returns the time until a lease is renewed: a third of its TTL, ±10 %.
func renewAfter(ttl time.Duration, random float64) time.Duration {
	return time.Duration(float64(ttl) / 3 * (0.9 + 0.2*random))
}
