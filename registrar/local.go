package registrar

import (
	"context"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// Service is the registrar's view of a local service, whether or not it has been stored yet.
type Service struct {
	// Source is the name given to Set, or "config".
	Source string
	// Instance is the service's registry record. Its addresses are empty until this host's address
	// is known. It must not be modified.
	Instance registry.Instance
	// Checks are in the order of ServiceConfig.Checks.
	Checks []ServiceCheck
	// Lapsed reports that the instance was deregistered because a check stayed critical for
	// ServiceConfig.DeregisterAfter.
	Lapsed bool
	// Registrant is the user who registered the service. See ServiceConfig.Registrant.
	Registrant string

	heldBack bool
}

// ServiceCheck is a check and its state.
type ServiceCheck struct {
	Check registry.Check
	State probe.State
}

// Status returns StatusDraining if the service is draining, and otherwise the worst status of its
// checks. It returns StatusCritical while [Registrar.HoldBack] keeps the service unregistered.
func (s *Service) Status() registry.Status {
	if s.Instance.State == registry.StateDraining {
		return registry.StatusDraining
	}
	if s.heldBack {
		return registry.StatusCritical
	}
	worst := registry.StatusPassing
	for _, c := range s.Checks {
		worst = registry.Worst(worst, c.State.Status)
	}
	return worst
}

// Services returns the configured services and those of all sources, sorted by namespace/name/ID.
//
// If the previous process did not save the state of a ttl check, the registry keeps that check's
// status until its next report or its deadline. Services returns the same status.
func (r *Registrar) Services() []Service {
	defs := r.definitions()
	out := make([]Service, 0, len(defs))
	for _, ref := range sortedRefs(defs) {
		s := r.service(defs[ref])
		if inherited := r.inherited.Load(); inherited != nil {
			s.inherit((*inherited)[ref])
		}
		out = append(out, s)
	}
	return out
}

// inherit gives the undecided ttl checks their statuses in stored, which may be nil.
func (s *Service) inherit(stored *registry.Health) {
	if stored == nil {
		return
	}
	for i, c := range s.Checks {
		if status, ok := stored.Checks[c.Check.ID]; ok && c.Check.Kind == registry.CheckTTL && !c.State.Decided {
			s.Checks[i].State.Status = status
		}
	}
}

func (r *Registrar) service(d definition) Service {
	s := Service{Source: d.source(), Instance: d.instance, Registrant: d.registrant, heldBack: d.heldBack != ""}
	if d.unresolved {
		s.Instance.Addr, s.Instance.Endpoints = "", nil
		for _, e := range d.instance.Endpoints {
			e.Addr = ""
			s.Instance.Endpoints = append(s.Instance.Endpoints, e)
		}
	}
	d = r.reconciler.typos.withoutLimit(d)
	for _, id := range d.order {
		state, runs := r.runner.State(probe.Key{Instance: d.instance.Ref(), Check: id})
		if !runs {
			state.Status = registry.StatusCritical
		}
		s.Checks = append(s.Checks, ServiceCheck{d.checks[id], state})
		if state.Drained {
			s.Instance.State = registry.StateDraining
		}
		s.Lapsed = s.Lapsed || d.lapsed(id, state, time.Now())
	}
	return s
}

// Provide installs the probe for a kind of check that the registrar cannot run itself:
// registry.CheckContainer, or registry.CheckAlias for services on other hosts. A probe for
// registry.CheckTCP runs after the registrar's own has passed, and can still fail the check.
func (r *Registrar) Provide(kind registry.CheckKind, fn func(context.Context, registry.Check) probe.Result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.provided[kind] = fn
}

// Recheck probes the instances' container checks and their unhealthy checks now, without waiting
// for the results. Call it when a probe that was installed with Provide has a new result.
func (r *Registrar) Recheck(instances ...registry.Ref) {
	defs := r.definitions()
	for _, ref := range instances {
		for id := range defs[ref].checks {
			r.runner.Recheck(probe.Key{Instance: ref, Check: id})
		}
	}
}

// Doubt tells an instance's checks that its program may have crashed. See [probe.Runner.Doubt].
func (r *Registrar) Doubt(ref registry.Ref) {
	for id := range r.definitions()[ref].checks {
		r.runner.Doubt(probe.Key{Instance: ref, Check: id})
	}
}

type probeFunc = func(context.Context, registry.Check) probe.Result

// withLocalProbes returns a probe that runs alias and container checks itself, and passes all other
// checks to the network probe.
func (r *Registrar) withLocalProbes(network probeFunc) probeFunc {
	if network == nil {
		network = new(probe.Prober).Probe
	}
	return func(ctx context.Context, c registry.Check) probe.Result {
		switch c.Kind {
		case registry.CheckAlias:
			return r.probeAlias(ctx, c)
		case registry.CheckContainer:
			res, _ := r.runProvided(ctx, c, "container checks require an agent that was started with --docker")
			return res
		}
		res := network(ctx, c)
		if c.Kind == registry.CheckTCP && res.Status == registry.StatusPassing {
			if second, provided := r.runProvided(ctx, c, ""); provided && second.Status != registry.StatusPassing {
				return second
			}
		}
		return res
	}
}

// runProvided runs the probe installed by Provide. If there is none, the check fails.
func (r *Registrar) runProvided(ctx context.Context, c registry.Check, missing string) (_ probe.Result, provided bool) {
	r.mu.Lock()
	fn := r.mu.provided[c.Kind]
	r.mu.Unlock()
	if fn != nil {
		return fn(ctx, c), true
	}
	return probe.Result{
		Status: registry.StatusCritical, Output: missing, Undecided: time.Since(r.opened) < sourceGrace,
	}, false
}
