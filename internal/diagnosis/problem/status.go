package problem

import (
	"strings"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

// A ServiceStatus is the result of the rules for one service.
type ServiceStatus struct {
	catalog.ServiceName
	Team  string // from the policy's metadata
	Count verdict.Count
	Down  bool // a critical problem covers the service
	// Mistyped holds the IDs of the checks that seem to be mistyped.
	Mistyped []string
}

// FindWithServices is like [Find], but also returns each service that the caller may read. A vanished
// service is included until it is forgotten.
func FindWithServices(s *State) (found []Finding, services []ServiceStatus) {
	e := evaluate(s)
	if s.Registry == nil {
		return e.found, nil
	}
	add := func(v *catalog.ServiceView) {
		n := catalog.ServiceName{NS: v.NS, Name: v.Name}
		sees := e.visibility(n)
		if !sees.instances {
			return
		}
		status := ServiceStatus{ServiceName: n, Count: takeCensus(v, sees).count}
		status.Down = e.down[hostrecord.ServiceName(n.NS, n.Name)]
		if sees.health {
			status.Mistyped = v.MistypedChecks()
		}
		if team := v.Policy.Meta["team"]; team != "" && e.mayReadKey(registry.ServiceKey(n.NS, n.Name)) {
			status.Team = quote(team)
		}
		services = append(services, status)
	}

	for v := range s.Registry.Services("") {
		add(v)
	}
	absent := map[catalog.ServiceName]bool{}
	for name := range e.down {
		absent[splitService(name)] = true
	}
	for _, entry := range s.Vanished {
		ns, svc, _ := strings.Cut(entry.Name, "/")
		absent[catalog.ServiceName{NS: ns, Name: svc}] = true
	}
	for n := range absent {
		if isService(n) && s.Registry.Service(n.NS, n.Name) == nil {
			add(&catalog.ServiceView{NS: n.NS, Name: n.Name})
		}
	}
	return e.found, services
}
