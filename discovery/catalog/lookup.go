package catalog

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/registry"
)

// A ProbeScope says to which suspect instances a catalog may connect.
type ProbeScope int

const (
	// ProbeNone allows no connections. It is the default.
	ProbeNone ProbeScope = iota
	// ProbeHosts allows those to instances that an agent has registered at its host's own address, and
	// to kept instances at that address. Use it in a program that answers other hosts, whose answers
	// would reveal which ports are open.
	ProbeHosts
	// ProbeAll allows those to any instance.
	ProbeAll
)

var probeScopeNames = []string{"none", "hosts", "all"}

// String returns "none", "hosts" or "all".
func (s ProbeScope) String() string {
	if s < ProbeNone || s > ProbeAll {
		return fmt.Sprintf("ProbeScope(%d)", int(s))
	}
	return probeScopeNames[s]
}

// MarshalText implements [encoding.TextMarshaler].
func (s ProbeScope) MarshalText() ([]byte, error) { return []byte(s.String()), nil }

// UnmarshalText implements [encoding.TextUnmarshaler]. It accepts "none", "hosts" and "all".
func (s *ProbeScope) UnmarshalText(text []byte) error {
	scope := slices.Index(probeScopeNames, string(text))
	if scope < 0 {
		return fmt.Errorf(`unknown scope %.32q: use "all", "hosts" or "none"`, text)
	}
	*s = ProbeScope(scope)
	return nil
}

// Lookup is like [Snapshot.Service], for a caller that directs traffic. If Config.Probe is set, the
// result reflects the catalog's probes, and includes the expired instances that still get traffic.
// Lookup never waits for a probe. The catalog probes only the services that have been looked up.
func (s *Snapshot) Lookup(ns, name string) *ServiceView {
	stored := s.Service(ns, name)
	if s.prober == nil {
		return stored
	}

	key := siteService{s.site(), ServiceName{cmp.Or(ns, registry.DefaultNamespace), name}}
	if v := s.probed.get(key); v != nil {
		// A displaced instance is not listed, but Select may still find it.
		isDisplaced := func(i *InstanceView) bool { return i.contact.displaced }
		if stored == nil && len(v.Instances) == 0 && !slices.ContainsFunc(v.probes.kept, isDisplaced) {
			return nil
		}
		return v
	}
	if stored != nil || s.Kept(key.ServiceName) != nil {
		s.prober.noteUse(key)
	}
	return stored
}

// WithProbesOf returns a copy of s in which Lookup returns the services that the catalog of another
// snapshot probes. It allows a snapshot made by [FromRecords] to answer as that catalog does.
func (s *Snapshot) WithProbesOf(other *Snapshot) *Snapshot {
	n := *s
	n.prober, n.probed, n.kept = other.prober, other.probed, other.kept
	return &n
}

// A Suspect says why a suspect instance gets traffic from a reader, or gets none.
type Suspect struct {
	// Instance has the field Serving set as for a lookup without filters.
	Instance *InstanceView
	// Kept is set if the instance has expired and is no longer registered.
	Kept bool
	// Reason is one of these, and later releases may add others:
	//   - "accepts": it accepts the reader's connections.
	//   - "in_contact": a check has timed out, but its host is in contact.
	//   - "displaced": it is kept only for lookups by tags or a zone that its replacements lack.
	//   - "probing": its first probe is due.
	//   - "protected": the service's protect threshold applies.
	//   - "last_resort": no instance is confirmed or accepts connections.
	//   - "not_needed": enough instances are confirmed.
	//   - "other_priority": another priority has the traffic.
	//   - "failed_over": another data centre has the traffic.
	//   - "unreachable": the reader cannot connect to it.
	//   - "not_probed": the reader has not probed it, or may not.
	Reason string
}

// Suspects returns the instances with the status suspect, sorted by namespace, service and ID. It
// covers the named services or, if none is named, all services.
func (s *Snapshot) Suspects(services ...ServiceName) (suspects []Suspect) {
	if len(services) == 0 {
		services = slices.DeleteFunc(s.keptServices(), func(n ServiceName) bool {
			return s.Service(n.NS, n.Name) != nil
		})
		for v := range s.views() {
			services = append(services, v.name())
		}
	}

	unprobed := s.WithProbesOf(&Snapshot{}) // failover does not depend on probes
	for _, n := range services {
		v := s.probed.get(siteService{s.site(), n})
		if v == nil && hasSuspects(s, n) {
			v = (&probedService{name: n, stored: s.Service(n.NS, n.Name), kept: s.Kept(n)}).build(nil)
		}
		if v != nil {
			route := unprobed.chooseSites(n.NS, n.Name, everyInstance, false)
			suspects = v.appendSuspects(suspects, route.Whole.DC != "")
		}
	}
	slices.SortFunc(suspects, func(a, b Suspect) int { return compareViews(a.Instance, b.Instance) })
	return suspects
}

func (s *ServiceView) appendSuspects(suspects []Suspect, failedOver bool) []Suspect {
	chosen := s.choose(everyInstance)
	for _, i := range chosen.candidates {
		if i.Status != registry.StatusSuspect {
			continue
		}
		v := verdict{reason: "displaced"}
		if chosen.matches(i) {
			v = chosen.tierOf(i).judge(i)
		}
		if failedOver {
			i, v.reason = new(*i), "failed_over"
			i.Serving = false
		} else if v.serves && chosen.isHeldBack(i) {
			v.reason = "other_priority"
		}
		suspects = append(suspects, Suspect{Instance: i, Kept: i.contact.kept, Reason: v.reason})
	}
	return suspects
}

// hasSuspects reports whether a service has suspect or kept instances.
func hasSuspects(s *Snapshot, n ServiceName) bool {
	v := s.Service(n.NS, n.Name)
	return s.Kept(n) != nil || (v != nil && slices.ContainsFunc(v.Instances, (*InstanceView).unconfirmed))
}

// probedViews holds the services that have suspects and are in use. It is immutable, and a nil pointer
// holds none.
type probedViews struct{ byName map[siteService]*ServiceView }

func (p *probedViews) get(key siteService) *ServiceView {
	if p == nil {
		return nil
	}
	return p.byName[key]
}

// A siteService names a service in a linked data centre, or in the local one if dc is empty.
type siteService struct {
	dc string
	ServiceName
}

// clone returns k with strings of its own.
func (k siteService) clone() siteService {
	return siteService{strings.Clone(k.dc), ServiceName{strings.Clone(k.NS), strings.Clone(k.Name)}}
}
