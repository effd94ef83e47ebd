package v2http

import (
	"math/rand/v2"
	"time"
)

// Each node with a TTL has its own lease. The lease ID encodes the expiration time: it consists of
// a 15-bit marker, 40 bits of Unix time in 64ths of a second, and 8 random bits. Any member can
// therefore compute a node's expiration, even after the node is deleted, and a listing does not
// have to ask the leader about each lease.
const (
	leaseMark  = 0x7632 // "v2"
	timeBits   = 40
	randomBits = 8
	fractions  = 64
)

// maxTTL is the cap on TTLs in seconds: a hundred years.
const maxTTL = 100 * 365 * 24 * 60 * 60

// newLease returns a random ID for a lease that expires ttl seconds after now.
func newLease(now time.Time, ttl uint64) int64 {
	end := now.Add(time.Duration(min(ttl, maxTTL)) * time.Second)
	units := end.UnixNano() / int64(time.Second/fractions)
	return leaseMark<<(timeBits+randomBits) | units&(1<<timeBits-1)<<randomBits | rand.Int64N(1<<randomBits)
}

// leaseExpiration decodes the expiration from an ID made by newLease. ok is false for other leases,
// which v3 clients granted and may renew.
func leaseExpiration(lease int64) (end time.Time, ok bool) {
	if lease>>(timeBits+randomBits) != leaseMark {
		return time.Time{}, false
	}
	units := lease >> randomBits & (1<<timeBits - 1)
	return time.Unix(0, units*int64(time.Second/fractions)).UTC(), true
}
