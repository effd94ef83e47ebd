package simtest

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/core/node"
)

// A leaseChecker compares the lifetimes promised to clients with the times at which leases ended.
type leaseChecker struct{ leases map[int64]*leaseRecord }

type leaseRecord struct {
	ttl time.Duration
	// validUntil is the time until which the lease was promised to last. It is the time at which
	// the latest acknowledged grant or renewal was sent, plus the TTL.
	validUntil time.Duration
	lastTry    time.Duration // time of the last grant or renewal attempt
	endedAt    time.Duration // time at which a member first deleted the lease, or 0
	revoked    bool          // a client requested its revocation
	// mustLive is set while the lease is renewed continuously through healthy members.
	mustLive bool
}

// minLifetime returns how long a TTL lasts on the fastest allowed clock.
func (w *World) minLifetime(ttl time.Duration) time.Duration {
	return time.Duration(float64(ttl)/(1+w.shape.drift)) - time.Millisecond
}

func (b *leaseChecker) init() { b.leases = map[int64]*leaseRecord{} }

func (b *leaseChecker) of(id int64) *leaseRecord {
	f := b.leases[id]
	if f == nil {
		f = &leaseRecord{}
		b.leases[id] = f
	}
	return f
}

// promised records an acknowledged grant or renewal. The last argument is the time at which the
// client sent the request.
func (b *leaseChecker) promised(w *World, id int64, ttl time.Duration, called time.Duration) {
	f := b.of(id)
	f.ttl = ttl
	f.validUntil = max(f.validUntil, called+w.minLifetime(ttl))
	b.checkNotEarly(w, id, f)
}

func (b *leaseChecker) checkNotEarly(w *World, id int64, f *leaseRecord) {
	if f.endedAt != 0 && !f.revoked && f.endedAt < f.validUntil {
		w.fail("lease %x ended at %v, but was guaranteed until %v", id, f.endedAt, f.validUntil)
	}
}

// applied records the leases that a member deleted while applying entries.
func (b *leaseChecker) applied(w *World, d node.ApplyDone) {
	for _, e := range d.Leases {
		if !e.Ended() {
			continue
		}
		f := b.of(e.ID)
		if f.endedAt == 0 {
			f.endedAt = w.now
		}
		if f.mustLive {
			w.fail("lease %x of %v expired although it was renewed through a healthy majority; it was promised until %v", e.ID, f.ttl, f.validUntil)
		}
		b.checkNotEarly(w, e.ID, f)
	}
}

// check fails the run if a lease still exists long after its last renewal. The limit is twice the
// TTL, which allows for one leader change, plus time for elections. (In 600 seeds, the longest
// delay was the TTL plus 4 s.) The argument leaderSince is the time since which the cluster has had
// a leader.
func (b *leaseChecker) check(w *World, leaderSince time.Duration) {
	for _, id := range slices.Sorted(maps.Keys(b.leases)) {
		f := b.leases[id]
		limit := 2*f.ttl + 10*time.Second
		if w.oracle.spec.Suspects()[id] != 0 {
			limit += w.shape.keep
		}
		if _, lives := w.oracle.spec.Lease(id); lives && w.now > max(leaderSince, f.lastTry)+limit {
			w.fail("lease %x with TTL %v, last renewed at %v, has not expired", id, f.ttl, f.lastTry)
		}
	}
}
