package registrar

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/probe"
)

// Service is a service of this host as the registrar sees it, whether or not the store has it yet.
type Service struct {
	// Source is the name given to Set, or "config".
	Source string
	// Instance has empty addresses until this host's address is known. The caller must not change what it points to.
	Instance discovery.Instance
	// Checks are in the order of ServiceConfig.Checks.
	Checks []ServiceCheck
	// Lapsed reports that the instance is deregistered because it has failed for ServiceConfig.DeregisterAfter.
	Lapsed bool

	heldBack bool
}

// ServiceCheck is a check and its state.
type ServiceCheck struct {
	Check discovery.Check
	State probe.State
}

// Status is the worst status of the service's checks, or StatusDraining. A service that is held back is critical.
func (s *Service) Status() discovery.Status {
	if s.Instance.State == discovery.StateDraining {
		return discovery.StatusDraining
	}
	if s.heldBack {
		return discovery.StatusCritical
	}
	worst := discovery.StatusPassing
	for _, c := range s.Checks {
		worst = discovery.Worst(worst, c.State.Status)
	}
	return worst
}

// Services lists the services of the configuration and of all sources, sorted by namespace, name and id.
func (r *Registrar) Services() []Service {
	defs := r.definitions()
	out := make([]Service, 0, len(defs))
	for _, ref := range sortedRefs(defs) {
		out = append(out, r.service(defs[ref]))
	}
	return out
}

func (r *Registrar) service(d definition) Service {
	s := Service{Source: d.source(), Instance: d.instance, heldBack: d.heldBack != ""}
	if d.unresolved {
		s.Instance.Addr, s.Instance.Endpoints = "", nil
		for _, e := range d.instance.Endpoints {
			e.Addr = ""
			s.Instance.Endpoints = append(s.Instance.Endpoints, e)
		}
	}
	for _, id := range d.order {
		state, runs := r.runner.State(probe.Key{Instance: d.instance.Ref(), Check: id})
		if !runs {
			state.Status = discovery.StatusCritical
		}
		s.Checks = append(s.Checks, ServiceCheck{d.checks[id], state})
		s.Lapsed = s.Lapsed || d.lapsed(state, time.Now())
	}
	return s
}

// Provide installs the probe for a kind of check that needs outside knowledge: discovery.CheckContainer, or discovery.CheckAlias for
// services on other hosts.
func (r *Registrar) Provide(kind discovery.CheckKind, fn func(context.Context, discovery.Check) probe.Result) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mu.provided[kind] = fn
}

type probeFunc = func(context.Context, discovery.Check) probe.Result

// probes adds alias and container checks to those that the network answers.
func (r *Registrar) probes(network probeFunc) probeFunc {
	if network == nil {
		network = new(probe.Prober).Probe
	}
	return func(ctx context.Context, c discovery.Check) probe.Result {
		missing := "container checks need muster agent --docker"
		switch c.Kind {
		case discovery.CheckAlias:
			if res, found := r.alias(c.Target); found {
				return res
			}
			missing = fmt.Sprintf("this host has no service %s", c.Target)
		case discovery.CheckContainer:
		default:
			return network(ctx, c)
		}
		r.mu.Lock()
		provided := r.mu.provided[c.Kind]
		r.mu.Unlock()
		if provided != nil {
			return provided(ctx, c)
		}
		return probe.Result{Status: discovery.StatusCritical, Output: missing, Undecided: time.Since(r.opened) < sourceGrace}
	}
}

// alias gives the best status among this host's instances that target names.
func (r *Registrar) alias(target string) (res probe.Result, found bool) {
	res.Status = discovery.StatusCritical
	for _, d := range r.definitions() {
		if !names(target, &d.instance) {
			continue
		}
		found = true
		s := r.service(d)
		if status := s.Status(); status.Serving() && res.Status != discovery.StatusPassing {
			res.Status = status
		}
		waiting, failed := false, false
		for _, c := range s.Checks {
			waiting = waiting || !c.State.Decided
			failed = failed || c.State.Decided && !c.State.Status.Serving()
		}
		res.Undecided = res.Undecided || waiting && !failed
	}
	res.Undecided = res.Undecided && !res.Status.Serving()
	res.Output = fmt.Sprintf("%s is %s", target, res.Status)
	return res, found
}

func names(target string, in *discovery.Instance) bool {
	service, id, one := strings.Cut(strings.ToLower(target), "/")
	named := service == in.Svc+"."+in.NS || service == in.Svc && in.NS == discovery.DefaultNamespace
	return named && (!one || id == in.ID) || target == in.OriginalID || target == in.OriginalName
}
