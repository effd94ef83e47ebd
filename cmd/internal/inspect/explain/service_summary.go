package explain

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/redact"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// An unhealthy is an instance or worker that is not passing, with the write that caused that.
type unhealthy struct {
	*catalog.InstanceView
	cause change
	// onset is the revision at which the status began, or 0 if that write is compacted. It differs
	// from the revision of cause if a check's output was refreshed since.
	onset int64
}

// findUnhealthy returns at most s.Limit instances and workers that are not passing.
func (s *serviceBuilder) findUnhealthy(now *catalog.ServiceView) (all []unhealthy) {
	for _, v := range now.WithWorkers() {
		if s.concerns(v.Instance.ID) && v.Status != registry.StatusPassing && len(all) < s.Limit {
			c := s.cause(v)
			all = append(all, unhealthy{v, c, s.onset(c, v)})
		}
	}
	return all
}

// cause returns the write that determined an instance's status, even if that write is older than
// the timeline.
func (s *serviceBuilder) cause(v *catalog.InstanceView) change {
	ref := v.Instance.Ref()
	key := ref.InstanceKey()
	switch own := s.override(s.At, ref.OverrideKey()); {
	case v.Override != nil && v.Override.Admin != "":
		key = ref.OverrideKey()
		if own == nil || own.Admin != v.Override.Admin {
			key = registry.NodeOverrideKey(v.Instance.Node)
		}
	case v.Status == registry.StatusSuspect && v.Suspect:
		key = suspectKey(v.Lease)
	case v.Status == registry.StatusSuspect:
		key = ref.HealthKey()
	case v.Instance.State < registry.StateDraining && v.Health != nil && v.Health.Status != registry.StatusPassing:
		key = ref.HealthKey()
	}
	return change{now: s.get(s.At, key)}
}

// onset returns the revision of the first write that c only refreshes, or 0 if it is compacted.
func (s *serviceBuilder) onset(c change, v *catalog.InstanceView) int64 {
	if c.key() != v.Instance.Ref().HealthKey() {
		return c.rev()
	}
	first := c.now
	for older := range s.At.Versions(c.now.Key()) {
		if older.ModRevision() == c.rev() {
			continue
		}
		if older.Version() == 0 || !isRefresh(change{now: first, old: older}) {
			return first.ModRevision()
		}
		first = older
	}
	// The oldest retained version may itself be a refresh, unless it created the key. Prefer the
	// time that the record gives for its status.
	if first.Version() == 1 || v.Health.SinceUnixMS <= 0 {
		return first.ModRevision()
	}
	return 0
}

// statusTime returns the time at which a health record's status began, or zero if it is unusable.
func statusTime(h *registry.Health) time.Time {
	if t := time.UnixMilli(h.SinceUnixMS).UTC(); h.SinceUnixMS > 0 && t.Year() <= 9999 { // encoding/json rejects later years
		return t
	}
	return time.Time{}
}

func (s *serviceBuilder) summarise(snap *catalog.Snapshot, unhealthy []unhealthy) {
	now := snap.Service(s.subject.NS, s.subject.Svc)
	name := hostrecord.ServiceName(now.NS, now.Name)
	invalid := s.invalidInstances(now)
	var route *catalog.Route
	var concealed []string
	switch traceless := len(s.removals)+len(invalid) == 0 && !s.cut && !s.hasKept(); {
	case len(now.WithWorkers())+len(s.Events) == 0 && traceless &&
		s.get(s.At, registry.ServiceKey(now.NS, now.Name)) == nil:
		s.addFinding(nil, "service.unknown", "service", name)
	case s.subject.ID != "" && now.Instance(s.subject.ID) == nil && traceless:
		s.addFinding(nil, "key.unknown", "key", name+"/"+s.subject.ID)
	case s.complete:
		if s.Catalog != nil {
			snap = snap.WithProbesOf(s.Catalog)
		}
		route = s.summariseTraffic(name, snap)
	case s.Catalog != nil:
		concealed = s.summariseServing(name, now)
	default:
		s.addFinding(nil, "service.registered", "service", name, "instances", len(now.Instances))
	}
	s.summariseWorkers(name, now)
	for _, u := range unhealthy {
		if !slices.Contains(concealed, u.Instance.ID) {
			s.summariseUnhealthy(u, now, route)
		}
	}
	for _, id := range concealed {
		s.addFinding(nil, "instance.concealed", "instance", id)
	}
	const maxGone = 5
	reported := map[string]bool{}
	for _, e := range slices.Backward(s.removals) {
		if id := e.Args["instance"]; !reported[id] && now.Instance(id) == nil && len(reported) < maxGone {
			reported[id] = true
			s.addFinding(&e, "instance.gone", "instance", id)
		}
	}
	for _, c := range invalid {
		if id := strings.TrimPrefix(c.key(), s.ref("").InstanceKey()); !reported[id] {
			_, err := decodeInstance(c.now)
			s.addFinding(new(s.unreadable(c, err)), "instance.invalid", "instance", id)
		}
	}
	if id := s.subject.ID; id != "" && s.cut && now.Instance(id) == nil && len(reported)+len(invalid) == 0 {
		s.addFinding(nil, "instance.absent", "instance", id)
	}
	if c := (change{now: s.get(s.At, registry.ServiceKey(now.NS, now.Name))}); c.now != nil {
		if _, err := registry.DecodeService(now.NS, now.Name, c.now.Value()); err != nil {
			s.addFinding(new(s.unreadable(c, err)), "service.policy_invalid", "service", name)
		}
	}
	if route != nil {
		s.summariseSuspects(snap, route)
		s.summariseDNS(name, snap, route)
	}
}

// summariseServing counts the serving instances for a user who may read only some of the service's
// keys, from which visible was built. As in the list of problems, whether an instance gets traffic
// now is no secret, because DNS shows it. The result lists at most s.Limit instances that get none
// although visible says that they do.
func (s *serviceBuilder) summariseServing(name string, visible *catalog.ServiceView) (concealed []string) {
	unrestricted := s.Source
	unrestricted.Readable = func(interval.Range) bool { return true }
	actual := (&serviceBuilder{builder: newBuilder(unrestricted), subject: s.subject}).view(s.At, nil)
	serving := 0
	for _, v := range actual.Instances {
		id := v.Instance.ID
		if v.Serving {
			serving++
		} else if s.concerns(id) && visible.Instance(id).Serving && len(concealed) < s.Limit {
			concealed = append(concealed, id)
		}
	}
	s.addFinding(nil, "service.serving_here", "service", name, "serving", serving, "instances", len(actual.Instances))
	return concealed
}

// summariseUnhealthy adds the finding for an instance that is not passing. The route is nil if the
// destination of the service's traffic is unknown.
func (s *serviceBuilder) summariseUnhealthy(u unhealthy, now *catalog.ServiceView, route *catalog.Route) {
	cause, _ := s.describe(u.cause, now)
	if u.onset != u.cause.rev() {
		// Show the current output, with the time and writer of the first failure.
		refreshed := cause.Rev
		cause.Rev, cause.Time, cause.By = u.onset, s.memory.Writes[u.onset].Time, s.memory.Writer(u.onset)
		if cause.Time.IsZero() {
			cause.Time = statusTime(u.Health)
		}
		if u.Health.Reason != "" {
			cause.note("note.latest_output", "rev", refreshed)
		}
	}
	kind := "instance.out"
	switch {
	case u.Instance.Worker || route == nil && (u.Serving || !s.complete):
		kind = "instance.status"
	case route != nil && getsTraffic(route, u.Instance.ID):
		kind = "instance.impaired"
		if !u.Status.Serving() && route.Whole.Service.Protected {
			cause.note("note.protected")
		} else if !u.Status.Serving() {
			cause.note("note.restarting")
		}
		if u.Status == registry.StatusWarning {
			cause.note("note.weight", "weight", highestWeight(u.InstanceView))
		}
	}
	s.addFinding(&cause, kind, "instance", u.Instance.ID, "status", u.Status)
}

// summariseWorkers reports the instances that have no endpoints.
func (s *serviceBuilder) summariseWorkers(name string, now *catalog.ServiceView) {
	unlisted := 0
	for _, w := range now.Workers {
		given, _ := consuldef.Decode(w.Instance.Consul)
		if !given.Unlisted {
			continue
		}
		if unlisted++; s.concerns(w.Instance.ID) && unlisted <= s.Limit {
			s.addFinding(nil, "instance.unlisted", "instance", w.Instance.ID, "address", redact.Text(given.Address))
		}
	}
	if len(now.Workers) > unlisted {
		s.addFinding(nil, "service.workers", "service", name, "workers", len(now.Workers)-unlisted)
	}
}

// invalidInstances returns at most s.Limit instance records that the catalog ignores.
func (s *serviceBuilder) invalidInstances(now *catalog.ServiceView) (invalid []change) {
	below := s.ref("").InstanceKey()
	for r := range s.At.Live(prefix(below)) {
		id := string(r.Key()[len(below):])
		if s.concerns(id) && now.Instance(id) == nil && len(invalid) < s.Limit {
			invalid = append(invalid, change{now: r})
		}
	}
	return invalid
}
