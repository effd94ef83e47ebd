package catalog

import (
	"maps"
	"reflect"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// During an outage a host cannot store the results of its checks, but its own catalog can use them.
// The catalog then amends the services concerned. Overrides are left as they are, so drains hold.

// An Observation is what a host knows about one of its instances, and may be unable to store. It
// exists for Muster's own use, and may change in any release.
type Observation struct {
	// Instance is the record that the host would store.
	Instance registry.Instance
	// Checks holds the statuses of the checks that have enough results, by ID. Provisional lists
	// those whose failures are provisional.
	Checks      map[string]registry.Status
	Provisional []string
	// Genuine lists the checks whose last result is a failure that no mistyped check explains.
	Genuine []string
	// Answered is registry.Health.Answered for these checks.
	Answered bool
	// Decided is set if Checks is complete. Conclusive is set if a check fails in a way that an outage
	// does not explain: nothing listens at an endpoint, or the health file is gone.
	Decided, Conclusive bool
}

// Observe makes the catalog prefer the observations to the stored health, until the next call. The
// caller must not modify them afterwards. It exists for Muster's own use, and may change in any
// release.
func (c *Catalog) Observe(observations []Observation) {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	if reflect.DeepEqual(c.observed, observations) {
		return
	}
	c.observed = observations
	if s := c.snap.Load(); s != nil {
		c.publishLocked(Change{Old: s, New: s})
	}
}

// Amended returns the services that differ from the stored ones because of [Catalog.Observe], in no
// particular order. It exists for Muster's own use, and may change in any release.
func (s *Snapshot) Amended() []ServiceName {
	if s.amended == nil || s.replica {
		return nil
	}
	return slices.Collect(maps.Keys(s.amended.views))
}

// withAmended returns s with the given services in place of the stored and spared ones.
func (s *Snapshot) withAmended(views map[ServiceName]*ServiceView) *Snapshot {
	if len(views) == 0 && s.amended == nil {
		return s
	}
	n := s.overlay()
	n.amended = nil
	if len(views) > 0 {
		n.amended = &sparedServices{views}
	}
	return n
}

// amendedInstances returns a list of instances with the amended ones in place of the stored ones.
func (s *Snapshot) amendedInstances(stored []*InstanceView) []*InstanceView {
	if s.amended == nil {
		return stored
	}
	list := slices.Clone(stored)
	for k, i := range list {
		if v := s.amended.service(ServiceName{i.Instance.NS, i.Instance.Svc}); v != nil {
			if amended := v.Instance(i.Instance.ID); amended != nil {
				list[k] = amended
			}
		}
	}
	return list
}

// applyObservations replaces ch.New, which must have no amended services, with a snapshot that has
// them. It adds the services that thereby change to ch.
func applyObservations(ch *Change, observations []Observation) {
	var before map[ServiceName]*ServiceView
	if ch.Old != nil && ch.Old.amended != nil {
		before = ch.Old.amended.views
	}
	if len(observations)+len(before) == 0 {
		return
	}
	byService := map[ServiceName][]Observation{}
	for _, o := range observations {
		n := ServiceName{o.Instance.NS, o.Instance.Svc}
		byService[n] = append(byService[n], o)
	}

	views, changed := map[ServiceName]*ServiceView{}, slices.Clone(ch.Services)
	for n, own := range byService {
		switch v, old := ch.New.amend(n, own), before[n]; {
		case v == nil:
		case old != nil && old.Rev == v.Rev && sameService(old, v):
			views[n] = old
		default:
			views[n], changed = v, append(changed, n)
		}
	}
	for n := range before {
		if views[n] == nil {
			changed = append(changed, n)
		}
	}
	slices.SortFunc(changed, compareNames)
	ch.New, ch.Services = ch.New.withAmended(views), slices.Compact(changed)
}

// amend returns a service as the observations show it, or nil if they change nothing.
//
// A check may fail only because of the outage, and the catalog learns of no new instances. If the
// service would be left with nothing, a failing instance is therefore only suspect, unless its
// failure is conclusive.
func (s *Snapshot) amend(n ServiceName, own []Observation) *ServiceView {
	stored := s.Service(n.NS, n.Name)
	if stored == nil {
		return nil
	}
	v := stored.observing(own, false)
	if v == nil || v.Serving > 0 || stored.Serving == 0 || v.Policy.ExternalName != "" {
		return v
	}
	trial := s.WithProbesOf(&Snapshot{}).withAmended(map[ServiceName]*ServiceView{n: v})
	if trial.chooseSites(n.NS, n.Name, everyInstance, false).Whole.DC != "" {
		return v
	}
	return stored.observing(own, true)
}

// observing returns s with the observations applied, or nil if they change nothing. If lenient is
// set, an instance that gets traffic becomes suspect instead of critical, unless that is conclusive.
func (s *ServiceView) observing(own []Observation, lenient bool) *ServiceView {
	v, changed := *s, false
	v.Instances, v.Workers = slices.Clone(s.Instances), slices.Clone(s.Workers)
	for _, o := range own {
		list := v.Instances
		if o.Instance.Worker {
			list = v.Workers
		}
		k, found := findID(list, o.Instance.ID)
		if !found || !o.describes(&list[k].Instance) {
			continue
		}
		if i := o.amend(list[k], lenient && list[k].Serving && !o.Conclusive); i != nil {
			list[k], changed = i, true
		}
	}
	if !changed {
		return nil
	}
	v.selectAll(func(*InstanceView) {})
	return &v
}

// describes reports whether o is about the stored record, and not about a namesake or a successor
// at another address.
func (o *Observation) describes(stored *registry.Instance) bool {
	sameAddress := func(a, b registry.Endpoint) bool { return a.Addr == b.Addr && a.Port == b.Port }
	return o.Instance.Node == stored.Node && slices.EqualFunc(o.Instance.Endpoints, stored.Endpoints, sameAddress)
}

// amend returns the instance as o shows it, or nil if that makes no difference.
func (o *Observation) amend(stored *InstanceView, lenient bool) *InstanceView {
	i := *stored
	if stored.Health != nil {
		i.Health = o.amendHealth(stored.Health, lenient)
	}
	switch state := stored.Instance.State; {
	case state == registry.StateStarting && !(o.Decided && i.Health != nil && i.Health.Status.Serving()):
	case state == registry.StateStarting, o.Instance.State == registry.StateDraining:
		i.Instance.State = o.Instance.State
	}
	if i.Health == stored.Health && i.Instance.State == stored.Instance.State {
		return nil
	}
	i.Status = registry.Effective(&i.Instance, i.Health, i.Override, i.Suspect)
	return &i
}

// amendHealth returns stored itself if o agrees with it.
func (o *Observation) amendHealth(stored *registry.Health, lenient bool) *registry.Health {
	h := *stored
	h.Checks, h.Provisional, h.Status = map[string]registry.Status{}, nil, registry.StatusPassing
	if !o.Decided {
		maps.Copy(h.Checks, stored.Checks)
	}
	maps.Copy(h.Checks, o.Checks)
	isGenuine := func(id string) bool { return slices.Contains(o.Genuine, id) }
	h.Reason, h.Mistyped = "", slices.DeleteFunc(slices.Clone(stored.Mistyped), isGenuine)
	for _, id := range slices.Sorted(maps.Keys(h.Checks)) {
		status, observed := o.Checks[id]
		if observed && status != registry.StatusPassing && h.Reason == "" {
			h.Reason = id + ": not passing at this agent, which cannot report to the cluster"
		}
		switch {
		case observed && lenient && !status.Serving() && stored.Status.Serving():
			h.Checks[id], h.Provisional = stored.Status, append(h.Provisional, id)
		case slices.Contains(o.Provisional, id), !observed && slices.Contains(stored.Provisional, id):
			h.Provisional = append(h.Provisional, id)
		}
		h.Status = registry.Worst(h.Status, h.Checks[id])
	}
	h.Answered = !h.Status.Serving() && (o.Answered || stored.Answered)
	sameKinds := slices.Equal(h.Provisional, stored.Provisional) && slices.Equal(h.Mistyped, stored.Mistyped) &&
		h.Answered == stored.Answered
	if len(o.Checks) == 0 || (h.SameStatus(stored) && sameKinds) {
		return stored
	}
	return &h
}
