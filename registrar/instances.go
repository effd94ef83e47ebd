package registrar

import (
	"maps"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// An instanceTable holds what the reconciler knows about each instance, by its stored name.
type instanceTable map[registry.Ref]*instanceState

// An instanceState is what the reconciler knows about one instance. Its fields have different
// lifetimes, and any of them may outlast the instance's definition.
type instanceState struct {
	// stored is the record under the current lease. It lasts until the instance is removed or taken
	// over, a reread does not find it, or the lease changes.
	stored *storedRecord
	// adopted is set if an earlier process has stored the instance. Its record then waits for the
	// first check results. That lasts until the instance is removed, a reread does not find it, or
	// its record is outdated. A change of the lease alone does not end it.
	adopted bool
	// tracker lasts as long as the definition; see computeDesired.
	tracker *healthTracker
	// lapsesAt is when deregister_after removes the failing instance. It outlasts the definition
	// while the instance is stored; see noteLapses.
	lapsesAt time.Time
	// conflict is set if another registrar holds the instance. It lasts until the next attempt to
	// register the instance, or the next reread.
	conflict *conflict
	// loggedConflict is the last conflict that was logged. It outlasts rereads, and ends when the
	// instance is registered or deregistered.
	loggedConflict string
	// rejection lasts until a write succeeds, or nothing is left to write.
	rejection *rejection
}

// A conflict records that another registrar holds an instance.
type conflict struct {
	offered registry.State // the state that this registrar tried to write
	holder  string         // the owner of the stored record
}

// record returns the stored record, or the zero value if there is none.
func (s instanceState) record() storedRecord {
	if s.stored == nil {
		return storedRecord{}
	}
	return *s.stored
}

// waitsToDisplace reports whether the instance is starting while another registrar holds it.
func (s instanceState) waitsToDisplace() bool {
	return s.conflict != nil && s.conflict.offered == registry.StateStarting
}

// get returns an instance's state for reading. It is zero if the instance has no entry.
func (t instanceTable) get(ref registry.Ref) instanceState {
	if s := t[ref]; s != nil {
		return *s
	}
	return instanceState{}
}

// edit returns an instance's entry, and creates it if necessary.
func (t instanceTable) edit(ref registry.Ref) *instanceState {
	if t[ref] == nil {
		t[ref] = new(instanceState)
	}
	return t[ref]
}

// prune deletes the entries whose fields have all ended. Nothing else deletes an entry.
func (t instanceTable) prune() {
	maps.DeleteFunc(t, func(_ registry.Ref, s *instanceState) bool { return *s == instanceState{} })
}

// forgetStored records that no instance is stored under the lease.
func (t instanceTable) forgetStored() {
	for _, s := range t {
		s.stored = nil
	}
}

// noteReread replaces the stored records with those that a reread has found, and ends the
// conflicts.
func (t instanceTable) noteReread(found map[registry.Ref]storedRecord) {
	for ref, s := range t {
		_, stored := found[ref]
		s.stored, s.conflict, s.adopted = nil, nil, s.adopted && stored
	}
	for ref, h := range found {
		t.edit(ref).stored = &h
	}
}

// stored returns a copy of the stored records.
func (t instanceTable) stored() map[registry.Ref]storedRecord {
	records := make(map[registry.Ref]storedRecord, len(t))
	for ref, s := range t {
		if s.stored != nil {
			records[ref] = *s.stored
		}
	}
	return records
}

// conflicts returns the offered state of each instance that another registrar holds.
func (t instanceTable) conflicts() map[registry.Ref]registry.State {
	offered := map[registry.Ref]registry.State{}
	for ref, s := range t {
		if s.conflict != nil {
			offered[ref] = s.conflict.offered
		}
	}
	return offered
}

// rejections returns the rejection of each instance that has one.
func (t instanceTable) rejections() map[registry.Ref]*rejection {
	rejections := map[registry.Ref]*rejection{}
	for ref, s := range t {
		if s.rejection != nil {
			rejections[ref] = s.rejection
		}
	}
	return rejections
}

// desire calls computeDesired with the instances' trackers, and keeps the trackers that it leaves.
func (t instanceTable) desire(
	defs map[registry.Ref]definition, states map[probe.Key]probe.State, draining bool, epoch uint64, now time.Time,
) map[registry.Ref]desiredRecord {
	adopted, trackers := map[registry.Ref]bool{}, make(map[registry.Ref]*healthTracker, len(t))
	for ref, s := range t {
		if s.adopted {
			adopted[ref] = true
		}
		if s.tracker != nil {
			s.tracker.registered = s.stored != nil
			trackers[ref], s.tracker = s.tracker, nil
		}
	}

	desired := computeDesired(defs, states, adopted, trackers, draining, epoch, now)
	for ref, tracker := range trackers {
		t.edit(ref).tracker = tracker
	}
	return desired
}
