package sweep

import (
	"maps"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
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
	// inMaintenance is set if the host left during maintenance, which may end before the lease does.
	inMaintenance bool
}

// follow reads a change of a host's record. A deletion that is not the sweep's own counts as a
// departure, because that is how an agent leaves when the store is full.
func (d departures) follow(v *machine.View, node string, e mvcc.Event, bySweep bool, now time.Time) {
	add := func(h hostrecord.Host) {
		held := hostLease{node, h.Lease}
		d[held] = departure{h.Epoch, now, d[held].inMaintenance || inMaintenanceAt(v, node, e.Rev)}
	}
	if h, ok := decodeHost(e.Prev); ok && (!h.Left.IsZero() || e.Delete && !bySweep) {
		add(h)
	}
	if e.Delete {
		return
	}
	if h, ok := decodeHost(e.KV); ok && h.Left.IsZero() {
		delete(d, hostLease{node, h.Lease})
	} else if ok {
		add(h)
	}
}

// explains reports whether a departure accounts for a loss. It does not if a later process has
// adopted the lease, or if something other than the lease's end caused the loss.
func (d departures) explains(loss serviceLoss) bool {
	left, ok := d[hostLease{loss.Node, loss.lease}]
	return ok && loss.Cause == "" && loss.epoch <= left.epoch
}

// wasInMaintenance reports whether the host that left a lost instance behind was in maintenance.
func (d departures) wasInMaintenance(v *machine.View, loss serviceLoss) bool {
	if left, ok := d[hostLease{loss.Node, loss.lease}]; ok {
		return left.inMaintenance
	}
	return inMaintenanceAt(v, loss.Node, loss.rev)
}

// inMaintenanceAt reports whether a host was in maintenance as of an event's revision.
func inMaintenanceAt(v *machine.View, node string, rev int64) (found bool) {
	// The revision of an event that v still holds is not compacted.
	_ = v.KV.RangeEach(mvcc.RangeOptions{Key: []byte(registry.NodeOverrideKey(node)), Rev: rev},
		func(r mvcc.Record) bool {
			o, err := registry.DecodeOverride(registry.Ref{ID: node}, r.Value())
			found = err == nil && o.Admin == registry.AdminMaintenance
			return false
		})
	return found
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
