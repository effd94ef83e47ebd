package sweep

import (
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
)

// evidence is what one round knows about the instances. Decisions that are made from it do no I/O
// and read no clock.
type evidence struct {
	view     *machine.View
	registry *catalog.Snapshot
	late     renewals // older than view
	writeAt  writeLookup
	now      time.Time
}

// timeOf returns when a revision was written, or zero if that was too long ago to know.
func (e *evidence) timeOf(rev int64) time.Time {
	write, _ := e.writeAt(rev)
	return notAfter(write.Time, e.now)
}

// createdAt is like timeOf, for the revision that created a key. It reports whether the key exists.
func (e *evidence) createdAt(key string) (time.Time, bool) {
	r, ok := e.view.KV.Get([]byte(key))
	if !ok {
		return time.Time{}, false
	}
	return e.timeOf(r.CreateRevision()), true
}

// confirms reports whether i is healthy, and its host is in contact and renews its lease.
func (e *evidence) confirms(i *catalog.InstanceView) bool {
	_, isLate := e.late[i.Lease]
	return i.Status.Serving() && i.Status != registry.StatusSuspect && !i.Suspect && !isLate
}

// lastHeard returns when the holder of a lease with the given time of expiry was last heard.
func lastHeard(v *machine.View, id int64, expiry time.Time) time.Time {
	l, _ := v.Leases.Lookup(id)
	heard := expiry.Add(-time.Duration(l.TTL) * time.Second)
	key := []byte(suspectKey(id))
	if mark, ok := v.KV.Get(key); ok {
		// The expiry overwrites an early mark. If that version is compacted, the estimate stands.
		_ = v.KV.RangeEach(mvcc.RangeOptions{Key: key, Rev: mark.CreateRevision()}, func(first mvcc.Record) bool {
			if at := suspicion.Decode(first.Value()).Heard; !at.IsZero() {
				heard = at
			}
			return false
		})
	}
	return heard
}
