package explain

import (
	"context"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
)

// A serviceBuilder builds the timeline of a service, or of one instance if subject has an ID.
type serviceBuilder struct {
	*builder
	subject  registry.Ref
	complete bool    // set if the user may read all keys that affect which instances get traffic
	removals []Event // the events that removed an instance
	// replayed is the service after the last replayed revision, or nil before the first one.
	replayed *catalog.ServiceView
	// hasStandbys is set if the instances differ in priority, now or after a replayed revision.
	hasStandbys bool
}

// Service returns the timeline of a service, or of one instance if ref has an ID. It fails only if
// ctx is done.
func Service(ctx context.Context, src Source, ref registry.Ref) (Timeline, error) {
	s := &serviceBuilder{builder: newBuilder(src), subject: ref, complete: true}
	s.ignore = isRefresh
	snap := s.snapshot(s.At, nil)
	now := snap.Service(ref.NS, ref.Svc)
	s.hasStandbys = now.HasStandbys()
	s.gather(now)
	unhealthy := s.findUnhealthy(now)
	revs := []int64{s.get(s.At, registry.ServiceKey(ref.NS, ref.Svc)).ModRevision()}
	for _, u := range unhealthy {
		revs = append(revs, u.cause.rev(), u.onset)
	}
	for _, c := range s.invalidInstances(now) {
		revs = append(revs, c.rev())
	}
	s.readJournals(slices.DeleteFunc(revs, func(rev int64) bool { return rev == 0 })...)
	for _, changes := range s.revisions() {
		if err := ctx.Err(); err != nil {
			return Timeline{}, err
		}
		s.replay(changes)
	}
	s.catchUp(now)
	s.summarise(snap, unhealthy)
	return s.finish(), nil
}

func (s *serviceBuilder) ref(id string) registry.Ref {
	return registry.Ref{NS: s.subject.NS, Svc: s.subject.Svc, ID: id}
}

func (s *serviceBuilder) concerns(id string) bool { return s.subject.ID == "" || s.subject.ID == id }

func prefix(p string) interval.Range { return interval.Prefix([]byte(p)) }

// get returns a key's record, or nil if the user may not read it.
func (s *serviceBuilder) get(at *mvcc.Moment, key string) mvcc.Record {
	if !s.Readable(interval.Point([]byte(key))) {
		return nil
	}
	return at.Get([]byte(key))
}

// gather collects the changes to the keys of the service or instance. It also collects the changes
// to the keys that describe the related nodes and leases.
func (s *serviceBuilder) gather(now *catalog.ServiceView) {
	collect := func(keys interval.Range, wanted func(string) bool) {
		if s.Readable(keys) {
			s.collect(s.At, keys, wanted)
			return
		}
		s.complete = false
		s.addBound("bound.permission", "prefix", keys.Begin())
	}
	all := s.ref("")
	for _, p := range []string{all.InstanceKey(), all.HealthKey(), all.OverrideKey()} {
		collect(prefix(p), func(key string) bool { return s.concerns(key[len(p):]) })
	}
	collect(interval.Point([]byte(registry.ServiceKey(all.NS, all.Svc))), nil)

	nodes, leases := map[string]bool{}, map[int64]bool{}
	for _, v := range now.WithWorkers() {
		if s.concerns(v.Instance.ID) {
			nodes[registry.NodeOverrideKey(v.Instance.Node)], leases[v.Lease] = true, true
		}
	}
	for _, c := range s.changes {
		if id, ok := strings.CutPrefix(c.key(), all.InstanceKey()); ok {
			if in, err := registry.DecodeInstance(s.ref(id), c.old.Value()); err == nil {
				nodes[registry.NodeOverrideKey(in.Node)], leases[c.old.Lease()] = true, true
			}
		}
	}
	collect(prefix(registry.NodeOverrideKey("")), func(key string) bool { return nodes[key] })
	collect(prefix(registry.SuspectMark), func(key string) bool {
		lease, _ := registry.ParseSuspect(key)
		return leases[lease]
	})
}

func (s *serviceBuilder) view(at *mvcc.Moment, ids []string) *catalog.ServiceView {
	return s.snapshot(at, ids).Service(s.subject.NS, s.subject.Svc)
}

// snapshot returns a catalog that holds only the service, as it was at the given moment. It is built
// from the keys that the user may read. If ids is not nil, it includes only those instances.
func (s *serviceBuilder) snapshot(at *mvcc.Moment, ids []string) *catalog.Snapshot {
	policy := s.policy(at)
	if ids == nil {
		below := s.ref("").InstanceKey()
		for r := range at.Live(prefix(below)) {
			ids = append(ids, string(r.Key()[len(below):]))
		}
	}
	var records []registry.Record
	for _, id := range ids {
		if r, ok := s.record(at, s.ref(id)); ok {
			records = append(records, r)
		}
	}
	return catalog.FromRecords(at.Rev(), records).WithPolicy(policy)
}

func (s *serviceBuilder) policy(at *mvcc.Moment) registry.Service {
	ns, name := s.subject.NS, s.subject.Svc
	if p, err := registry.DecodeService(ns, name, s.get(at, registry.ServiceKey(ns, name)).Value()); err == nil {
		return p
	}
	return registry.Service{NS: ns, Name: name}
}

func (s *serviceBuilder) record(at *mvcc.Moment, ref registry.Ref) (registry.Record, bool) {
	stored := s.get(at, ref.InstanceKey())
	if stored == nil {
		return registry.Record{}, false
	}
	in, err := decodeInstance(stored)
	if err != nil {
		return registry.Record{}, false
	}
	r := registry.Record{Ref: ref, Instance: in, Lease: stored.Lease(), CreateRev: stored.CreateRevision()}
	if mark := s.get(at, suspectKey(r.Lease)); mark != nil && r.Lease != 0 {
		r.Suspect, r.SuspectEarly, r.SuspectRev = true, isEarly(mark), mark.CreateRevision()
	}
	if stored := s.get(at, ref.HealthKey()); stored != nil {
		r.Health = &registry.Health{Status: registry.StatusUnknown}
		if h, err := registry.DecodeHealth(ref, stored.Value()); err == nil {
			r.Health = &h
		}
	}
	r.Override = s.override(at, ref.OverrideKey()).OnNode(in.Node, s.override(at, registry.NodeOverrideKey(in.Node)))
	return r, true
}

// decodeInstance decodes an instance's record. Like the catalog, it also rejects an invalid key.
func decodeInstance(r mvcc.Record) (registry.Instance, error) {
	_, ref, err := registry.ParseKey(string(r.Key()))
	if err != nil {
		return registry.Instance{}, err
	}
	return registry.DecodeInstance(ref, r.Value())
}

// isEarly reports whether a suspect mark, which may be nil, precedes the expiry of its lease.
func isEarly(mark mvcc.Record) bool { return mark != nil && suspicion.Decode(mark.Value()).Early }

func suspectKey(lease int64) string { return registry.SuspectMark + LeaseID(lease) }

func (s *serviceBuilder) override(at *mvcc.Moment, key string) *registry.Override {
	stored := s.get(at, key)
	if stored == nil {
		return nil
	}
	if _, _, err := registry.ParseKey(key); err != nil {
		return nil
	}
	// An override that cannot be decoded takes the instance out of traffic, as in the catalog.
	o, _ := registry.DecodeOverride(s.subject, stored.Value())
	return &o
}

// replay adds the events of one revision to the timeline. It annotates the last of these events
// with the revision's effect on traffic.
func (s *serviceBuilder) replay(changes []change) {
	earlier, at := s.moment(changes[0].rev()-1), s.moment(changes[0].rev())
	var ids []string
	policy := s.policy(at)
	for _, c := range changes {
		kind, ref, _ := registry.ParseKey(c.key())
		ids = append(ids, ref.ID)
		if ref.ID == "" || kind == registry.KindNodeOverride || s.couplesInstances(policy) || isEarlySign(c) {
			ids = nil // any instance may be affected
			break
		}
	}
	before, after := s.view(earlier, ids), s.view(at, ids)
	s.catchUp(before)
	s.replayed, s.hasStandbys = after, s.hasStandbys || after.HasStandbys()
	first := len(s.Events)
	for _, c := range changes {
		// Report a check without a result only if it took an instance out of DNS.
		if e, ok := s.describe(c, after); ok && (e.Kind != "instance.unchecked" || len(s.inDNSOnlyIn(before, after)) > 0) {
			s.Events = append(s.Events, e)
		}
	}
	if len(s.Events) > first && s.complete {
		s.noteTraffic(&s.Events[len(s.Events)-1], before, after)
	}
}

// couplesInstances reports whether a change to one instance can affect the traffic of another.
func (s *serviceBuilder) couplesInstances(p registry.Service) bool {
	return p.ProtectThreshold > 0 || len(p.Failover) > 0 || s.hasStandbys
}

// catchUp adds an event to an instance's timeline if other instances affected its traffic between
// the last replayed revision and the state next. The timeline omits their changes, so the event has
// no revision.
func (s *serviceBuilder) catchUp(next *catalog.ServiceView) {
	id, last := s.subject.ID, s.replayed
	if id == "" || !s.complete || last == nil || !s.couplesInstances(last.Policy) {
		return
	}
	if !inDNS(last.Instance(id)) && !inDNS(next.Instance(id)) {
		return
	}
	e := Event{Phrase: phrase.New("instance.affected", "instance", id, "service", hostrecord.ServiceName(next.NS, next.Name)), Level: warn}
	s.noteTraffic(&e, last, next)
	if len(e.Notes) > 0 {
		s.Events = append(s.Events, e)
	}
}
