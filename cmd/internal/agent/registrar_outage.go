package agent

import (
	"context"
	"net"
	"net/url"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar"
)

// observeInterval is how often the catalog gets the results of the checks during an outage.
const observeInterval = time.Second

// followOwnChecks makes lookups follow this host's checks while their results cannot be stored or
// read back. That lasts beyond an outage, until the registrar's next attempt.
func (a *agent) followOwnChecks(ctx context.Context) error {
	var own ownInstances
	for retry.Sleep(ctx, observeInterval) {
		services := a.cache.catalog.Load()
		if services == nil {
			continue
		}
		status, defined := a.registrar.Status(), a.registrar.Services()
		defined = slices.DeleteFunc(defined, func(s registrar.Service) bool {
			return slices.Contains(status.Blocked, s.Instance.Ref().String())
		})
		var removed []registrar.Service
		if snap := services.Snapshot(); snap != nil && snap.Knows(catalog.NodeTopic("", a.cfg.node)) {
			removed = own.update(snap.Node(a.cfg.node), defined)
		}
		var observations []catalog.Observation
		if status.Error != "" || services.Staleness() > 0 {
			nodeChecks := a.registrar.NodeChecks()
			for _, s := range slices.Concat(defined, removed) {
				if status.Draining {
					s.Instance.State = registry.StateDraining
				}
				observations = append(observations, observe(&s, nodeChecks))
			}
		}
		services.Observe(observations)
	}
	return nil
}

// ownInstances remembers the cached instances that this agent has defined. Their leases tell them
// from instances that another program on the host has since registered under the same IDs.
type ownInstances struct {
	leases map[registry.Ref]int64
}

// update returns the agent's instances that are still cached but no longer defined. They are draining,
// unless a successor has the same endpoints: the cache cannot learn of it, so its checks decide.
func (o *ownInstances) update(cached []*catalog.InstanceView, defined []registrar.Service) []registrar.Service {
	isDefined := map[registry.Ref]bool{}
	for k := range defined {
		isDefined[defined[k].Instance.Ref()] = true
	}
	var removed []registrar.Service
	leases := map[registry.Ref]int64{}
	for _, i := range cached {
		ref := i.Instance.Ref()
		lease, known := o.leases[ref]
		if isDefined[ref] {
			leases[ref] = i.Lease
		} else if known && lease == i.Lease {
			leases[ref], removed = lease, append(removed, successorOf(&i.Instance, defined))
		}
	}
	o.leases = leases
	return removed
}

// successorOf returns the service that has replaced old, under old's ID, or else old as draining.
func successorOf(old *registry.Instance, defined []registrar.Service) registrar.Service {
	sameAddress := func(a, b registry.Endpoint) bool { return a.Addr == b.Addr && a.Port == b.Port }
	for _, s := range defined {
		in := &s.Instance
		if in.NS == old.NS && in.Svc == old.Svc && slices.EqualFunc(in.Endpoints, old.Endpoints, sameAddress) {
			in.ID = old.ID
			return s
		}
	}
	s := registrar.Service{Instance: *old}
	s.Instance.State = registry.StateDraining
	return s
}

func observe(s *registrar.Service, nodeChecks []registrar.NodeCheck) catalog.Observation {
	o := catalog.Observation{Instance: s.Instance, Checks: map[string]registry.Status{}, Decided: true}
	add := func(id string, state probe.State) {
		if !state.Decided {
			o.Decided = false
			return
		}
		o.Checks[id] = state.Status
		if !state.Last.Serving() && !state.Unrecognized {
			o.Genuine = append(o.Genuine, id)
		}
		if state.Provisional || (state.TimedOut && state.Status.Serving()) {
			o.Provisional = append(o.Provisional, id)
		}
	}
	for _, c := range s.Checks {
		add(c.Check.ID, c.State)
		o.Answered = o.Answered || (c.State.Decided && c.State.Answered)
		// A check that has never passed may be mistyped.
		gone := (c.State.Unrecognized && c.State.Served) || (c.State.Refused && probesEndpoint(s, &c.Check))
		o.Conclusive = o.Conclusive || (gone && !c.State.Status.Serving())
	}
	for _, c := range nodeChecks {
		add(hostrecord.NodeCheckPrefix+c.ID, c.State)
	}
	return o
}

// probesEndpoint reports whether a check connects to one of the service's ports. A refused connection
// to any other port may be a mistake in the check.
func probesEndpoint(s *registrar.Service, c *registry.Check) bool {
	target := c.Target
	if u, err := url.Parse(target); err == nil && u.Host != "" {
		target = u.Host
	}
	_, port, _ := net.SplitHostPort(target)
	return slices.ContainsFunc(s.Instance.Endpoints, func(e registry.Endpoint) bool {
		return strconv.Itoa(int(e.Port)) == port
	})
}
