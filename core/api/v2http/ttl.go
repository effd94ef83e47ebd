package v2http

import (
	"math/rand/v2"
	"time"
)

// A node with a TTL has a lease of its own, whose id says when it ends: 15 bits that mark it, 40 bits of
// Unix time in 64ths of a second, 8 bits of chance. So any member can tell a node's expiration, also of
// one that is gone, without asking the leader for each node of a listing.
const (
	leaseMark  = 0x7632 // "v2"
	timeBits   = 40
	chanceBits = 8
	fractions  = 64
)

// longest is the TTL that longer ones are cut to: a hundred years.
const longest = 100 * 365 * 24 * 60 * 60

// newLease draws an id for a lease of ttl seconds from now.
func newLease(now time.Time, ttl uint64) int64 {
	end := now.Add(time.Duration(min(ttl, longest)) * time.Second)
	units := end.UnixNano() / int64(time.Second/fractions)
	return leaseMark<<(timeBits+chanceBits) | units&(1<<timeBits-1)<<chanceBits | rand.Int64N(1<<chanceBits)
}

// endOf is when a lease of newLease's ends. Others, which v3 clients granted and may renew, have no such time.
func endOf(lease int64) (end time.Time, ok bool) {
	if lease>>(timeBits+chanceBits) != leaseMark {
		return time.Time{}, false
	}
	units := lease >> chanceBits & (1<<timeBits - 1)
	return time.Unix(0, units*int64(time.Second/fractions)).UTC(), true
}
