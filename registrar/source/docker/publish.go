package docker

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// engineGrace is how long containers are assumed to keep running while the engine is unreachable.
// After that, a service stays registered only if it has a check that does not depend on the engine.
const engineGrace = time.Minute

// Problems returns the reasons why containers are not registered.
func (s *Source) Problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.problems
}

// publishLocked passes the current services to the registrar.
func (s *Source) publishLocked() {
	s.health.Store(s.healthLocked())
	services, problems := s.wantedLocked()
	for _, id := range slices.Sorted(maps.Keys(s.mu.failed)) {
		name := cmp.Or(s.mu.running[id].name, id[:min(12, len(id))])
		problems = append(problems, fmt.Sprintf("container %s cannot be inspected: %v: restart or remove it", name, s.mu.failed[id].err))
	}
	if s.mu.err != nil {
		problem := fmt.Sprintf("engine at %s: %v", s.cfg.Host, s.mu.err)
		if strings.Contains(problem, "permission denied") { // Docker's library does not wrap the cause
			problem += ": add the agent's user to the socket's group, and let that group enter the socket's directory"
		}
		problems = append(problems, problem)
	}
	if s.mu.synced {
		crashed, failed := s.crashedLocked()
		if err := s.reg.SetAfterFailedStart(Name, services, crashed, failed); err != nil {
			problems = append(problems, err.Error())
		} else {
			clear(s.mu.exits)
		}
	}
	for i, p := range problems {
		if problems[i] = strings.ReplaceAll(p, "\n", "; "); !slices.Contains(s.mu.problems, problems[i]) {
			s.log.Warn("some containers are not registered", "problem", problems[i])
		}
	}
	s.mu.problems = problems
}

// isUnknownLocked reports whether a container's state has been unavailable for engineGrace.
func (s *Source) isUnknownLocked(id string) bool {
	expired := func(since time.Time) bool { return !since.IsZero() && time.Since(since) > engineGrace }
	return expired(s.mu.unreachableSince) || expired(s.mu.failed[id].since)
}

func (s *Source) wantedLocked() (services []registrar.ServiceConfig, problems []string) {
	var serving, draining []runningContainer
	for _, c := range s.mu.running {
		if c.draining = c.draining || c.isStopping(s.mu.signalled); c.draining {
			draining = append(draining, c)
		} else {
			serving = append(serving, c)
		}
	}
	// If two containers have the same instance ID, the older container keeps the ID until that
	// container is drained.
	byAge := func(a, b runningContainer) int {
		return cmp.Or(a.started.Compare(b.started), strings.Compare(a.id, b.id))
	}
	slices.SortFunc(serving, byAge)
	slices.SortFunc(draining, byAge)
	owners := map[registry.Ref]string{}
	for _, c := range append(serving, draining...) {
		if c.problem != "" {
			problems = append(problems, "container "+c.name+": "+c.problem)
		}
		for _, service := range c.services {
			service.Draining = c.draining
			switch ref, err := s.reg.Vet(Name, service); {
			case err != nil:
				problems = append(problems, fmt.Sprintf("container %s: %v", c.name, err))
			case owners[ref] != "":
				problems = append(problems, fmt.Sprintf("container %s: instance %s already belongs to container %s: use a different id", c.name, ref, owners[ref]))
			case !s.isUnknownLocked(c.id) || slices.ContainsFunc(service.Checks, func(c registrar.CheckConfig) bool { return c.Container+c.Alias == "" }):
				owners[ref], services = c.name, append(services, service)
			}
		}
	}
	return services, problems
}

// health is the snapshot that container checks read. The checks must not take Source.mu, because
// Registrar.Set is called with that lock held and waits for running checks.
type health struct {
	known  map[string]probe.Result // by id, short id and name
	absent probe.Result
	// proxied holds the proxiedPorts of all containers.
	proxied map[string]string
}

func (s *Source) healthLocked() *health {
	unknown := s.isUnknownLocked("")
	h := &health{known: map[string]probe.Result{}, proxied: map[string]string{}}
	h.absent = probe.Result{Status: registry.StatusCritical, Output: "the container is not running"}
	if unknown || !s.mu.synced {
		h.absent.Output, h.absent.Undecided = "the container engine has not answered", !unknown
	}
	for id, c := range s.mu.running {
		maps.Copy(h.proxied, c.proxied)
		// Keep the entry for the full ID even if the container's state is unknown. Services defined
		// by labels look up that entry, so they keep their last health while the engine is
		// unreachable. Only a check that does not need the engine can then change their health.
		h.known[id] = c.health
		if !s.isUnknownLocked(id) {
			h.known[id[:min(12, len(id))]], h.known[c.name] = c.health, c.health
		}
	}
	return h
}

func (s *Source) probe(_ context.Context, c registry.Check) probe.Result {
	h := s.health.Load()
	return cmp.Or(h.known[c.Target], h.absent)
}
