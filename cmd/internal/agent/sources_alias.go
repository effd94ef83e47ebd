package agent

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// aliasPart answers the alias checks that name a service on another host, and tells the others
// whether their targets are drained. It is idle until an alias check runs.
type aliasPart struct {
	agent   *agent
	drained sync.Map // the refs of the local targets that were drained when they were last read
}

func (*aliasPart) declare(*schema) {}

func (p *aliasPart) start(_ context.Context, a *agent) error {
	p.agent = a
	a.registrar.Provide(registry.CheckAlias, p.probe)
	a.registrar.ProvideDrains(p.isDrained)
	return nil
}

func (p *aliasPart) probe(ctx context.Context, c registry.Check) probe.Result {
	name, id, one := strings.Cut(strings.ToLower(c.Target), "/")
	ns, svc, err := registry.ParseService(name)
	if err != nil {
		ns, svc = registry.DefaultNamespace, registry.Label(name)
	}
	service, err := p.lookUp(ctx, ns, svc)
	switch {
	case errors.Is(err, sdk.ErrPermissionDenied):
		// Report a failure, because an undecided result would leave the check at its last status
		// forever.
		return probe.Result{
			Status: registry.StatusCritical,
			Output: fmt.Sprintf("cannot look up %s: grant the agent's user read permission on %s",
				c.Target, registry.Prefix),
		}
	case err != nil: // the registry is unreachable, so the service's health is unknown
		return probe.Result{Undecided: true, Output: fmt.Sprintf("cannot look up %s: %v", c.Target, err)}
	case service == nil:
		return probe.Result{Status: registry.StatusCritical, Output: c.Target + " is not registered", NotFound: true}
	}
	best, provisional, answered := registry.StatusCritical, false, false
	var targets, drained int
	for _, v := range service.WithWorkers() {
		if one && v.Instance.ID != id {
			continue
		}
		targets++
		if v.Status == registry.StatusDraining || v.Status == registry.StatusMaintenance {
			drained++
		} else if v.Health != nil && v.Health.Answered {
			answered = true
		}
		provisional = provisional || (v.Status == registry.StatusCritical && v.Health.FailsProvisionally())
		if v.Status.Serving() && best != registry.StatusPassing {
			best = registry.StatusPassing // suspicion only moves traffic
			if v.Health != nil {
				best = v.Health.Status
			}
		}
	}
	if targets > 0 && drained == targets {
		return probe.DrainedTarget(c.Target)
	}
	// An alias check can end sessions, so it waits until its target's failure is confirmed.
	return probe.Result{
		Status: best, Undecided: provisional && !best.Serving(), Answered: answered,
		Output: fmt.Sprintf("%s is %s", c.Target, best),
	}
}

// drainTimeout limits how long an outage delays an alias check of a local service.
const drainTimeout = 300 * time.Millisecond

// isDrained reports whether an operator has drained an instance of this host. If that cannot be
// read, the last answer holds.
func (p *aliasPart) isDrained(ctx context.Context, ref registry.Ref) bool {
	ctx, cancel := context.WithTimeout(ctx, drainTimeout)
	defer cancel()
	switch o, err := p.overrideOf(ctx, ref); {
	case err != nil:
	case o != nil && o.Admin != "":
		p.drained.Store(ref, nil)
	default:
		p.drained.Delete(ref)
	}
	_, drained := p.drained.Load(ref)
	return drained
}

// overrideOf returns an instance's override, or nil. It prefers the agent's copy of the registry,
// even a stale one.
func (p *aliasPart) overrideOf(ctx context.Context, ref registry.Ref) (*registry.Override, error) {
	if services := p.agent.cache.catalog.Load(); services != nil && services.Snapshot() != nil {
		snapshot, err := services.Require(ctx, catalog.ServiceTopic(ref.NS, ref.Svc))
		if err != nil {
			return nil, err
		}
		if v := snapshot.Instance(ref.NS, ref.Svc, ref.ID); v != nil {
			return v.Override, nil
		}
	}
	res, err := p.agent.client.Get(ctx, ref.OverrideKey(), sdk.WithSerializable())
	if err != nil || len(res.KVs) == 0 {
		return nil, err
	}
	o, _ := registry.DecodeOverride(ref, res.KVs[0].Value) // an unreadable one drains too
	return &o, nil
}

// lookUp reads a service from the agent's cached copy of the registry, if another part of the agent
// has loaded that copy. Otherwise it reads the service from the cluster.
func (p *aliasPart) lookUp(ctx context.Context, ns, svc string) (*catalog.ServiceView, error) {
	if services := p.agent.cache.catalog.Load(); services != nil && services.Snapshot() != nil {
		if services.Staleness() > 0 {
			return nil, errNotSynced
		}
		snapshot, err := services.Require(ctx, catalog.ServiceTopic(ns, svc))
		if err != nil {
			return nil, err
		}
		return snapshot.Service(ns, svc), nil
	}
	records, rev, err := registry.New(registry.Config{Store: p.agent.client, Workers: true}).List(ctx, ns, svc)
	return catalog.FromRecords(rev, records).Service(ns, svc), err
}
