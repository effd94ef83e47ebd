package sweep

import (
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// A progress says whether instances have got past their start. The greatest one stands for a
// service.
type progress int

const (
	stillStarting   progress = iota
	progressUnknown          // the history is compacted, or too long
	started
)

// maxVersions limits the versions of one key that are read to find an instance's progress.
const maxVersions = 100

type removedInstances struct {
	progress progress
	last     time.Time
}

// noteRemoval judges an instance that the revision rev has removed, or has replaced with a starting
// one. It does so at once, because a compaction would hide the instance.
func (s *serviceRecords) noteRemoval(v *machine.View, ref registry.Ref, rev int64, when time.Time) {
	name, found := ref.NS+"/"+ref.Svc, progressUnknown
	if at, err := v.KV.At(rev - 1); err == nil {
		found = instanceProgress(at, ref)
	}
	if found != stillStarting {
		s.removed[name] = removedInstances{max(found, s.removed[name].progress), when}
	}
}

// progressOf returns the progress of a service's instances, including the recently removed ones.
// One that has left by accident counts as started. The service may be nil.
func (s *state) progressOf(v *machine.View, name string, service *catalog.ServiceView) progress {
	found := max(s.services.removed[name].progress, s.services.removed[""].progress)
	if _, isLost := s.services.losses[name]; isLost || found == started {
		return started
	}
	if service != nil {
		at, _ := v.KV.At(0) // the current revision always exists
		for _, i := range service.WithWorkers() {
			if found = max(found, instanceProgress(at, i.Instance.Ref())); found == started {
				break
			}
		}
	}
	return found
}

// instanceProgress returns stillStarting for an instance that was registered as starting and has
// not been healthy since. Its state does not suffice, because a registrar changes it when a check
// is stuck.
func instanceProgress(at *mvcc.Moment, ref registry.Ref) progress {
	var left int64 // the revision that ended the state
	read := 0
	for r := range at.Versions([]byte(ref.InstanceKey())) {
		in, err := registry.DecodeInstance(ref, r.Value())
		switch read++; {
		case err != nil, read > maxVersions: // a tombstone cannot be decoded
			return progressUnknown
		case in.State == registry.StateStarting && left == 0:
			return stillStarting
		case in.State == registry.StateStarting:
			return progressSince(at, ref, left)
		case r.ModRevision() == r.CreateRevision():
			return started
		}
		left = r.ModRevision()
	}
	return progressUnknown
}

// progressSince returns stillStarting if an instance's checks have failed from the revision rev on.
func progressSince(at *mvcc.Moment, ref registry.Ref, rev int64) progress {
	read := 0
	for r := range at.Versions([]byte(ref.HealthKey())) {
		health, err := registry.DecodeHealth(ref, r.Value())
		switch read++; {
		case err != nil, health.Status.Serving():
			return started
		case r.ModRevision() <= rev:
			return stillStarting
		case read == maxVersions:
			return progressUnknown
		}
	}
	return started // it had no checks
}
