package v2http

import (
	"math/rand/v2"
	"time"

	"github.com/musterhq/muster/core/machine"
)

// maxTTL is the cap on TTLs in seconds: a hundred years.
const maxTTL = 100 * 365 * 24 * 60 * 60

// newLease returns a random ID for a lease that expires ttl seconds after now.
func newLease(now time.Time, ttl uint64) int64 {
	return machine.V2Lease(now.Add(time.Duration(min(ttl, maxTTL))*time.Second), uint8(rand.Uint32()))
}
