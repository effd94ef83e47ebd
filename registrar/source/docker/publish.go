package docker

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/registrar"
)

// engineGrace is how long containers are taken to run on while their engine doesn't answer. After that, a service stays only if a
// check of its own can tell.
const engineGrace = time.Minute

// Problems lists what keeps containers from being registered.
func (s *Source) Problems() []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.problems
}

// publishLocked tells the registrar what is wanted now.
func (s *Source) publishLocked() {
	s.health.Store(s.healthLocked())
	services, problems := s.wantedLocked()
	for _, id := range slices.Sorted(maps.Keys(s.mu.failed)) {
		name := cmp.Or(s.mu.running[id].name, id[:min(12, len(id))])
		problems = append(problems, fmt.Sprintf("container %s cannot be inspected: %v: restart or remove it", name, s.mu.failed[id].err))
	}
	if s.mu.err != nil {
		problems = append(problems, fmt.Sprintf("engine at %s: %v", s.cfg.Host, s.mu.err))
	}
	if s.mu.synced {
		if err := s.reg.Set(Name, services); err != nil {
			problems = append(problems, err.Error())
		}
	}
	for i, p := range problems {
		if problems[i] = strings.ReplaceAll(p, "\n", "; "); !slices.Contains(s.mu.problems, problems[i]) {
			s.log.Warn("containers are not all registered", "problem", problems[i])
		}
	}
	s.mu.problems = problems
}

// blindLocked reports whether the engine has said nothing about a container for engineGrace.
func (s *Source) blindLocked(id string) bool {
	expired := func(since time.Time) bool { return !since.IsZero() && time.Since(since) > engineGrace }
	return expired(s.mu.awaySince) || expired(s.mu.failed[id].since)
}

func (s *Source) wantedLocked() (services []registrar.ServiceConfig, problems []string) {
	var serving, draining []running
	for _, c := range s.mu.running {
		if c.draining = c.draining || c.toldToStop(s.mu.signalled); c.draining {
			draining = append(draining, c)
		} else {
			serving = append(serving, c)
		}
	}
	// Of two containers with the same instance id, the older has it until it drains.
	byAge := func(a, b running) int { return cmp.Or(a.started.Compare(b.started), strings.Compare(a.id, b.id)) }
	slices.SortFunc(serving, byAge)
	slices.SortFunc(draining, byAge)
	owners := map[discovery.Ref]string{}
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
				problems = append(problems, fmt.Sprintf("container %s: %s belongs to container %s: give it another id", c.name, ref, owners[ref]))
			case !s.blindLocked(c.id) || slices.ContainsFunc(service.Checks, func(c registrar.CheckConfig) bool { return c.Container+c.Alias == "" }):
				owners[ref], services = c.name, append(services, service)
			}
		}
	}
	return services, problems
}

// health is what container checks read. They must not take Source.mu: Registrar.Set is called under it, and waits for them.
type health struct {
	known  map[string]probe.Result // by id, short id and name
	absent probe.Result
}

func (s *Source) healthLocked() *health {
	blind := s.blindLocked("")
	h := &health{known: map[string]probe.Result{}}
	h.absent = probe.Result{Status: discovery.StatusCritical, Output: "the container is not running"}
	if blind || !s.mu.synced {
		h.absent.Output, h.absent.Undecided = "the container engine has not answered", !blind
	}
	for id, c := range s.mu.running {
		// Labelled services ask by id. Those that remain without the engine are judged by their other check.
		if h.known[id] = c.health; !s.blindLocked(id) {
			h.known[id[:min(12, len(id))]], h.known[c.name] = c.health, c.health
		}
	}
	return h
}

func (s *Source) probe(_ context.Context, c discovery.Check) probe.Result {
	h := s.health.Load()
	return cmp.Or(h.known[c.Target], h.absent)
}
