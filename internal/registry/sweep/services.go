package sweep

import (
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

// serviceRecords maintains the records of vanished services. Its maps are keyed by "ns/svc".
type serviceRecords struct {
	limit   int
	records map[string]*sweptService
	// losses holds the services whose latest change was the end of an instance's lease, or one of
	// the accidents. Changes of instances that were already draining do not count.
	losses map[string]serviceLoss
	// removed holds the greatest progress among the instances that were removed within replayTime.
	// The name "" stands for the removals that a compaction has hidden.
	removed map[string]removedInstances
}

func (s *serviceRecords) noteLoss(name string, loss serviceLoss, now time.Time) {
	s.losses[name], s.removed[name] = loss, removedInstances{started, now}
}

type sweptService struct {
	hostrecord.Vanished
	rev      int64
	since    time.Time
	returned bool // the service has had an instance that ends the record
}

type serviceLoss struct {
	hostrecord.Vanished
	rev   int64
	lease int64
	epoch uint64 // the instance's epoch, or 0 if the host's agent did not own it
	// inMaintenance is set if the instance's host left during maintenance.
	inMaintenance bool
}

// accidents maps the causes of a loss, other than the end of a lease, to their names in a record.
var accidents = map[removal.Cause]string{
	removal.KeyDeleted:   hostrecord.CauseDeleted,
	removal.RangeDeleted: hostrecord.CauseDeleted,
	removal.ChecksFailed: hostrecord.CauseChecksFailed,
	removal.Crashed:      hostrecord.CauseCrashed,
}

// maxVanishedText bounds the original name and the address in a record of a vanished service, and
// also all of its tags together. JSON may take six bytes for one, and the record must stay within
// keyspace.MaxRecord.
const maxVanishedText = 255

// describeLastInstance returns the fields of a record that come from the service's last instance.
func describeLastInstance(in *registry.Instance) hostrecord.Vanished {
	r := hostrecord.Vanished{Instance: in.ID, Node: in.Node}
	if name := in.GivenName(); name != in.Svc && len(name) <= maxVanishedText {
		r.OriginalName = name
	}
	addr := in.Addr
	if len(in.Endpoints) > 0 {
		addr = in.Endpoints[0].Addr
	}
	if len(addr) <= maxVanishedText {
		r.Addr = addr
	}
	size := 0
	for _, tag := range in.Tags {
		if size+len(tag) < maxVanishedText {
			r.Tags, size = append(r.Tags, tag), size+len(tag)+1
		}
	}
	return r
}

// reload reads a service's record. A record that cannot be decoded may be from a later release, and
// is left alone.
func (s *serviceRecords) reload(v *machine.View, name string, now time.Time) {
	r, ok := v.KV.Get([]byte(hostrecord.VanishedPrefix + name))
	if old := s.records[name]; ok && old != nil && old.rev == r.ModRevision() {
		return
	}
	delete(s.records, name)
	if !ok {
		return
	}
	if record, err := hostrecord.Decode[hostrecord.Vanished](r.Value()); err == nil {
		s.records[name] = &sweptService{
			Vanished: record, rev: r.ModRevision(), since: notAfter(record.Since, now),
			returned: !record.Outage && anyInstance(v, name, hasStarted),
		}
	}
}

func instancesOf(name string) (key, end []byte) {
	prefix := instancePrefix + name + "/"
	last, _ := interval.Prefix([]byte(prefix)).End()
	return []byte(prefix + "\x00"), []byte(last) // the prefix itself is a directory of the v2 API
}

func hasInstances(v *machine.View, name string) bool {
	live, _ := v.KV.Entries(instancesOf(name))
	return live > 0
}

func anyInstance(v *machine.View, name string, matches func(mvcc.Record) bool) (found bool) {
	key, end := instancesOf(name)
	// Reading the view's own revision cannot fail.
	_ = v.KV.RangeEach(mvcc.RangeOptions{Key: key, End: end}, func(r mvcc.Record) bool {
		found = matches(r)
		return !found
	})
	return found
}

// hasStarted reports whether a stored instance is past starting. An instance that is still starting
// does not end an outage, because it may never pass its checks.
func hasStarted(r mvcc.Record) bool {
	_, ref, err := registry.ParseKey(string(r.Key()))
	if err != nil {
		return false
	}
	in, err := registry.DecodeInstance(ref, r.Value())
	return err != nil || in.State != registry.StateStarting
}

// wasHealthy reports whether a stored instance took traffic when it was written. It may be gone before
// the next round.
func wasHealthy(v *machine.View, ref registry.Ref, r mvcc.Record) bool {
	in, err := registry.DecodeInstance(ref, r.Value())
	healthy := err == nil && registry.Effective(&in, nil, nil, false).Serving()
	at, err := v.KV.At(r.ModRevision())
	if !healthy || err != nil {
		return false
	}
	for _, key := range []string{ref.OverrideKey(), registry.NodeOverrideKey(in.Node)} {
		if at.Get([]byte(key)) != nil {
			return false
		}
	}

	stored := at.Get([]byte(ref.HealthKey()))
	if stored == nil {
		return true
	}
	health, err := registry.DecodeHealth(ref, stored.Value())
	return err == nil && health.Status.Serving() && len(health.Provisional) == 0
}

// isDraining reports whether a stored instance is draining. r may be nil.
func isDraining(r mvcc.Record) bool {
	if r == nil {
		return false
	}
	_, ref, err := registry.ParseKey(string(r.Key()))
	if err != nil {
		return false
	}
	in, err := registry.DecodeInstance(ref, r.Value())
	return err == nil && in.State == registry.StateDraining
}

// plan adds the changes of the records to p.
func (s *serviceRecords) plan(p *plan, v *machine.View, now time.Time) {
	stays := func(r mvcc.Record) bool { return !isDraining(r) }
	for name, loss := range s.losses {
		// A loss waits while only draining instances remain.
		if anyInstance(v, name, stays) || now.Sub(loss.Since) >= hostrecord.Retention {
			delete(s.losses, name)
		} else if !hasInstances(v, name) && p.hasRoom(vanishedPuts) {
			if r := s.records[name]; r != nil && r.Outage && !r.returned {
				loss.Outage, loss.Since, loss.LostHost = true, r.Since, r.LostHost
			}
			c := changeOf(v, hostrecord.VanishedPrefix+name)
			c.value, c.withoutInstances = hostrecord.Encode(loss.Vanished), name
			p.add(vanishedPuts, c)
		}
	}
	aged := make([]agedRecord, 0, len(s.records))
	for name, r := range s.records {
		if _, again := s.losses[name]; again {
			continue
		}
		if r.returned {
			p.add(deletes, keyChange{key: hostrecord.VanishedPrefix + name, rev: r.rev})
		} else {
			aged = append(aged, agedRecord{name, r.since})
		}
	}
	for _, r := range overdue(aged, s.limit, now) {
		p.add(deletes, keyChange{key: hostrecord.VanishedPrefix + r.name, rev: s.records[r.name].rev})
	}
}
