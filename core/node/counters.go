package node

import (
	"sync/atomic"
	"time"
)

// Counters are totals since this process started.
type Counters struct {
	Puts, Deletes, Txns uint64 // keys put, keys deleted, transactions applied

	LeasesGranted, LeasesRevoked uint64 // applied locally; revocations include expiries
	LeasesRenewed, LeasesExpired uint64 // counted only while this member leads
	// LeasesPaused is for how long this member, as the leader, was too busy to let leases expire.
	LeasesPaused time.Duration

	FailedReads    uint64 // read batches that no leader confirmed
	LateHeartbeats uint64 // heartbeats sent at least one interval late
}

// counters is the atomic form of Counters.
type counters struct {
	puts, deletes, txns         atomic.Uint64
	granted, revoked            atomic.Uint64
	renewed, expired            atomic.Uint64
	failedReads, lateHeartbeats atomic.Uint64
	paused                      atomic.Int64
}

func (c *counters) read() Counters {
	return Counters{
		Puts: c.puts.Load(), Deletes: c.deletes.Load(), Txns: c.txns.Load(),
		LeasesGranted: c.granted.Load(), LeasesRevoked: c.revoked.Load(),
		LeasesRenewed: c.renewed.Load(), LeasesExpired: c.expired.Load(), LeasesPaused: time.Duration(c.paused.Load()),
		FailedReads: c.failedReads.Load(), LateHeartbeats: c.lateHeartbeats.Load(),
	}
}

// applied adds the counts from a finished apply task to the totals.
func (c *counters) applied(d *ApplyDone) {
	c.puts.Add(d.Puts)
	c.deletes.Add(d.Deletes)
	c.txns.Add(d.Txns)
	for _, e := range d.Leases {
		switch {
		case e.Granted:
			c.granted.Add(1)
		case e.Ended():
			c.revoked.Add(1)
		}
	}
}
