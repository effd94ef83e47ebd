package member

import (
	"maps"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/hostrecord"
)

// A hostLease names a lease that a host held.
type hostLease struct {
	node string
	id   int64
}

// departures holds the leases that hosts left behind on purpose. A host's record does not suffice,
// because it may be deleted or replaced before the lease ends.
type departures map[hostLease]departure

type departure struct {
	epoch uint64 // the epoch of the process that left
	read  time.Time
}

// follow reads a change of a host's record. A deletion that is not the sweep's own counts as a
// departure, because that is how an agent leaves when the store is full.
func (d departures) follow(node string, e mvcc.Event, bySweep bool, now time.Time) {
	if h, ok := decodeHost(e.Prev); ok && (!h.Left.IsZero() || e.Delete && !bySweep) {
		d[hostLease{node, h.Lease}] = departure{h.Epoch, now}
	}
	if e.Delete {
		return
	}
	if h, ok := decodeHost(e.KV); ok && h.Left.IsZero() {
		delete(d, hostLease{node, h.Lease})
	} else if ok {
		d[hostLease{node, h.Lease}] = departure{h.Epoch, now}
	}
}

// explains reports whether a departure accounts for a loss. It does not if a later process has
// adopted the lease.
func (d departures) explains(loss serviceLoss) bool {
	left, ok := d[hostLease{loss.Node, loss.lease}]
	return ok && loss.epoch <= left.epoch
}

// prune removes the leases that have ended, and those that are evidently still renewed.
func (d departures) prune(v *machine.View, now time.Time) {
	maps.DeleteFunc(d, func(held hostLease, left departure) bool {
		l, ok := v.Leases.Lookup(held.id)
		return !ok || l.Suspect == 0 && now.Sub(left.read)-time.Duration(l.TTL)*time.Second > expirySlack
	})
}

// decodeHost decodes a host's record, and reports whether r is a valid one. r may be nil.
func decodeHost(r mvcc.Record) (hostrecord.Host, bool) {
	if r == nil {
		return hostrecord.Host{}, false
	}
	h, err := hostrecord.Decode[hostrecord.Host](r.Value())
	return h, err == nil
}

// hostAt returns a host's record as of an event's revision, and reports whether it had a valid one.
func hostAt(v *machine.View, node string, rev int64) (h hostrecord.Host, ok bool) {
	// The revision of an event that v still holds is not compacted.
	_ = v.KV.RangeEach(mvcc.RangeOptions{Key: []byte(hostrecord.HostKey(node)), Rev: rev}, func(r mvcc.Record) bool {
		h, ok = decodeHost(r)
		return false
	})
	return h, ok
}
