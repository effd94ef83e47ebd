package explain

import (
	"context"
	"slices"
	"strings"

	"github.com/musterhq/muster/core/mvcc"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/interval"
)

// A serviceBuilder builds the timeline of a service, or of one instance if subject has an ID.
type serviceBuilder struct {
	*builder
	subject  discovery.Ref
	complete bool    // set if the user may read all keys that affect which instances get traffic
	removals []Event // the events that removed an instance
}

// Service returns the timeline of a service, or of one instance if ref has an ID. It fails only if
// ctx is done.
func Service(ctx context.Context, src Source, ref discovery.Ref) (Timeline, error) {
	s := &serviceBuilder{builder: newBuilder(src), subject: ref, complete: true}
	now := s.view(s.At, nil)
	s.gather(now)
	var unhealthy []*catalog.InstanceView
	var causes []change
	var revs []int64
	for _, v := range now.Instances {
		if s.concerns(v.Instance.ID) && v.Status != discovery.StatusPassing && len(unhealthy) < s.Limit {
			c := s.cause(v)
			unhealthy, causes, revs = append(unhealthy, v), append(causes, c), append(revs, c.rev())
		}
	}
	s.readJournals(revs...)
	for _, changes := range s.revisions() {
		if err := ctx.Err(); err != nil {
			return Timeline{}, err
		}
		s.replay(changes)
	}
	s.summarise(now, unhealthy, causes)
	return s.finish(), nil
}

func (s *serviceBuilder) ref(id string) discovery.Ref {
	return discovery.Ref{NS: s.subject.NS, Svc: s.subject.Svc, ID: id}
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
	collect(interval.Point([]byte(discovery.ServiceKey(all.NS, all.Svc))), nil)

	nodes, leases := map[string]bool{}, map[int64]bool{}
	for _, v := range now.Instances {
		if s.concerns(v.Instance.ID) {
			nodes[discovery.NodeOverrideKey(v.Instance.Node)], leases[v.Lease] = true, true
		}
	}
	for _, c := range s.changes {
		if id, ok := strings.CutPrefix(c.key(), all.InstanceKey()); ok {
			if in, err := discovery.DecodeInstance(s.ref(id), c.old.Value()); err == nil {
				nodes[discovery.NodeOverrideKey(in.Node)], leases[c.old.Lease()] = true, true
			}
		}
	}
	collect(prefix(discovery.NodeOverrideKey("")), func(key string) bool { return nodes[key] })
	collect(prefix(discovery.SuspectMark), func(key string) bool {
		lease, _ := discovery.ParseSuspect(key)
		return leases[lease]
	})
}

// view returns the service as the DNS catalog saw it at the given moment, built from the keys that
// the user may read. If ids is not nil, the view includes only those instances.
func (s *serviceBuilder) view(at *mvcc.Moment, ids []string) *catalog.ServiceView {
	policy := s.policy(at)
	if ids == nil {
		below := s.ref("").InstanceKey()
		for r := range at.Live(prefix(below)) {
			ids = append(ids, string(r.Key()[len(below):]))
		}
	}
	var records []discovery.Record
	for _, id := range ids {
		if r, ok := s.record(at, s.ref(id)); ok {
			records = append(records, r)
		}
	}
	return catalog.FromRecords(at.Rev(), records).WithPolicy(policy).Service(policy.NS, policy.Name)
}

func (s *serviceBuilder) policy(at *mvcc.Moment) discovery.Service {
	ns, name := s.subject.NS, s.subject.Svc
	if p, err := discovery.DecodeService(ns, name, s.get(at, discovery.ServiceKey(ns, name)).Value()); err == nil {
		return p
	}
	return discovery.Service{NS: ns, Name: name}
}

func (s *serviceBuilder) record(at *mvcc.Moment, ref discovery.Ref) (discovery.Record, bool) {
	stored := s.get(at, ref.InstanceKey())
	in, err := discovery.DecodeInstance(ref, stored.Value())
	if _, _, badKey := discovery.ParseKey(ref.InstanceKey()); err != nil || badKey != nil {
		return discovery.Record{}, false
	}
	r := discovery.Record{Ref: ref, Instance: in, Lease: stored.Lease(), Suspect: s.get(at, suspectKey(stored.Lease())) != nil}
	if stored := s.get(at, ref.HealthKey()); stored != nil {
		r.Health = &discovery.Health{Status: discovery.StatusUnknown}
		if h, err := discovery.DecodeHealth(ref, stored.Value()); err == nil {
			r.Health = &h
		}
	}
	r.Override = s.override(at, ref.OverrideKey()).OnNode(in.Node, s.override(at, discovery.NodeOverrideKey(in.Node)))
	return r, true
}

func suspectKey(lease int64) string { return discovery.SuspectMark + LeaseID(lease) }

func (s *serviceBuilder) override(at *mvcc.Moment, key string) *discovery.Override {
	if stored := s.get(at, key); stored != nil {
		if o, err := discovery.DecodeOverride(s.subject, stored.Value()); err == nil {
			return &o
		}
	}
	return nil
}

// cause returns the write that determined an instance's status, even if that write is older than
// the timeline.
func (s *serviceBuilder) cause(v *catalog.InstanceView) change {
	ref := v.Instance.Ref()
	key := ref.InstanceKey()
	switch own := s.override(s.At, ref.OverrideKey()); {
	case v.Override != nil && v.Override.Admin != "":
		if key = ref.OverrideKey(); own == nil || own.Admin != v.Override.Admin {
			key = discovery.NodeOverrideKey(v.Instance.Node)
		}
	case v.Status == discovery.StatusSuspect:
		key = suspectKey(v.Lease)
	case v.Status != discovery.StatusDraining && v.Health != nil && v.Health.Status != discovery.StatusPassing:
		key = ref.HealthKey()
	}
	return change{now: s.get(s.At, key)}
}

// replay adds the events of one revision to the timeline. It annotates the last of these events
// with the revision's effect on traffic.
func (s *serviceBuilder) replay(changes []change) {
	earlier, at := s.moment(changes[0].rev()-1), s.moment(changes[0].rev())
	var ids []string
	for _, c := range changes {
		kind, ref, _ := discovery.ParseKey(c.key())
		if ids = append(ids, ref.ID); ref.ID == "" || kind == discovery.KindNodeOverride || s.policy(at).ProtectThreshold > 0 {
			ids = nil // any instance may be affected
			break
		}
	}
	before, after, first := s.view(earlier, ids), s.view(at, ids), len(s.Events)
	for _, c := range changes {
		if e, ok := s.describe(c, after); ok {
			s.Events = append(s.Events, e)
		}
	}
	if len(s.Events) == first || !s.complete {
		return
	}
	last := &s.Events[len(s.Events)-1]
	if out := s.servingOnlyIn(before, after); len(out) > 0 {
		last.note("note.dns_out", "instances", out)
	}
	if in := s.servingOnlyIn(after, before); len(in) > 0 {
		last.note("note.dns_in", "instances", in)
	}
	if after.Protected && !before.Protected {
		last.note("note.protected")
	}
}

func (s *serviceBuilder) servingOnlyIn(a, b *catalog.ServiceView) (ids []string) {
	for _, v := range a.Instances {
		if other := b.Instance(v.Instance.ID); v.Serving && s.concerns(v.Instance.ID) && (other == nil || !other.Serving) {
			ids = append(ids, v.Instance.ID)
		}
	}
	return ids
}

func (s *serviceBuilder) summarise(now *catalog.ServiceView, unhealthy []*catalog.InstanceView, causes []change) {
	name := strings.TrimSuffix(now.Name+"."+now.NS, "."+discovery.DefaultNamespace)
	switch {
	case len(now.Instances) == 0 && len(s.Events) == 0:
		s.addFinding(nil, "service.unknown", "service", name)
	case s.subject.ID != "" && now.Instance(s.subject.ID) == nil && len(s.removals) == 0:
		s.addFinding(nil, "key.unknown", "key", name+"/"+s.subject.ID)
	case s.complete:
		s.addFinding(nil, "service.serving", "service", name, "serving", now.Serving, "instances", len(now.Instances))
	default:
		s.addFinding(nil, "service.registered", "service", name, "instances", len(now.Instances))
	}
	for i, v := range unhealthy {
		kind := "instance.out"
		if v.Serving {
			kind = "instance.impaired"
		}
		cause, _ := s.describe(causes[i], now)
		s.addFinding(&cause, kind, "instance", v.Instance.ID, "status", v.Status)
	}
	const maxGone = 5
	reported := map[string]bool{}
	for _, e := range slices.Backward(s.removals) {
		if id := e.Args["instance"]; !reported[id] && now.Instance(id) == nil && len(reported) < maxGone {
			reported[id] = true
			s.addFinding(&e, "instance.gone", "instance", id)
		}
	}
}
