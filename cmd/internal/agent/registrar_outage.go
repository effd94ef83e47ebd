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
	for retry.Sleep(ctx, observeInterval) {
		services := a.cache.catalog.Load()
		if services == nil {
			continue
		}
		var observations []catalog.Observation
		if status := a.registrar.Status(); status.Error != "" || services.Staleness() > 0 {
			nodeChecks := a.registrar.NodeChecks()
			for _, s := range a.registrar.Services() {
				if status.Draining {
					s.Instance.State = registry.StateDraining
				}
				if !slices.Contains(status.Blocked, s.Instance.Ref().String()) {
					observations = append(observations, observe(&s, nodeChecks))
				}
			}
		}
		services.Observe(observations)
	}
	return nil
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
		o.Crashed = o.Crashed || (c.State.Refused && !c.State.Status.Serving() && probesEndpoint(s, &c.Check))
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
