package registrar

import "github.com/musterhq/muster/internal/registry"

// keepEpochs leaves the epoch of an earlier process in the records that need no other change.
// Otherwise a restart of all agents would rewrite the whole registry, and send it to all followers.
//
// One record still gets this process's epoch. It tells a running predecessor, or the original of a
// cloned host, that its lease was adopted. Only `muster agent` keeps epochs, because its host record
// tells the leader which process holds the lease.
func (rc *reconciler) keepEpochs(desired map[registry.Ref]desiredRecord) {
	if !rc.lease.keepLease || !rc.lease.inherited {
		return
	}
	stored, announced := rc.instances.stored(), false
	for _, h := range stored {
		announced = announced || h.epoch == rc.lease.epoch
	}
	for _, ref := range sortedRefs(stored) {
		h := stored[ref]
		w, ok := desired[ref]
		if !ok || w.pending || w.instance.Epoch != rc.lease.epoch || h.epoch >= rc.lease.epoch {
			continue
		}
		if !announced {
			announced = rc.instances.get(ref).rejection == nil
			continue
		}
		w.instance.Epoch = h.epoch
		if h.encoded == string(w.instance.Encode()) && (w.health == nil) == (h.health == nil) {
			desired[ref] = w
		}
	}
}
