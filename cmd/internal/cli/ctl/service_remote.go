package ctl

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
	"github.com/musterhq/muster/internal/registry/verdict"
	"github.com/musterhq/muster/sdk"
)

const dcUsage = "name of a linked data centre; read its services from the local replica"

// A replica is the registry of another data centre, with the link that replicates it.
type replica struct {
	*catalog.Snapshot
	link catalog.Link
}

// readCopy reads the local replica of the registry of data centre dc. It reads the service svc, or
// all services if svc is the zero value. It prints a warning if the data is stale, and returns nil
// if dc is the local data centre.
func (v *invocation) readCopy(ctx context.Context, dc string, svc catalog.ServiceName) (*replica, error) {
	if dc == "" {
		return nil, nil
	}
	dc, err := registry.ParseDC(dc)
	if err != nil {
		return nil, badArgs("--dc: %v", err)
	}
	s, err := catalog.NewSnapshot(0).ReadLinks(ctx, v.client, svc, dc)
	if err != nil || s.DC() == dc {
		return nil, err
	}
	remote, err := s.In(dc)
	if err != nil {
		return nil, err
	}
	l, _ := s.Link(dc)
	if l.Stale {
		fmt.Fprintf(v.err, "Warning: no contact with %s for %s; showing the last known state of that data centre\n", dc, time.Since(l.Heard).Truncate(time.Second))
	} else if l.Error != "" {
		fmt.Fprintf(v.err, "Warning: the link to %s is stuck; showing the last known state of that data centre\n", dc)
	}
	return &replica{remote, l}, nil
}

// remoteInstances describes the instances of a service in a linked data centre.
func remoteInstances(s *catalog.ServiceView, workers bool) []instanceLine {
	lines := []instanceLine{}
	for _, i := range s.WithWorkers() {
		if workers || !i.Instance.Worker {
			lines = append(lines, newInstanceLine(registry.Record{
				Ref: i.Instance.Ref(), Instance: i.Instance, Health: i.Health,
				Override: i.Override, Suspect: i.Suspect, Rev: i.Rev,
			}, i))
		}
	}
	return lines
}

// listServicesIn is like listServices for the data centre that --dc names.
func (v *invocation) listServicesIn(ctx context.Context, dc, namespace string, workers bool) (servicesResult, error) {
	remote, err := v.readCopy(ctx, dc, catalog.ServiceName{})
	if err != nil {
		return servicesResult{}, err
	}
	if remote == nil {
		return listServices(ctx, v.client, namespace, workers)
	}
	r := servicesResult{Revision: remote.Rev(), Services: []serviceLine{}}
	for s := range remote.Services(namespace) {
		line := serviceLine{Namespace: s.NS, Name: s.Name, Protected: s.Protected, Verdict: verdict.Empty}
		for _, i := range remoteInstances(verdict.Through(remote.link, s), workers) {
			line.count(i)
		}
		if line.Instances > 0 || s.HasPolicy {
			r.Services = append(r.Services, line)
		} else if len(s.WithWorkers()) > 0 {
			r.hasHiddenWorkers = true
		}
	}
	return r, nil
}

// showServiceIn is like showService for the data centre that --dc names.
func (v *invocation) showServiceIn(ctx context.Context, dc, namespace, name string, workers bool) (serviceResult, error) {
	remote, err := v.readCopy(ctx, dc, catalog.ServiceName{NS: namespace, Name: name})
	if err != nil {
		return serviceResult{}, err
	}
	if remote == nil {
		r, err := showService(ctx, v.client, namespace, name, workers)
		if err == nil && dc == "" && r.Policy != nil && len(r.Policy.Failover) > 0 {
			v.noteFailover(ctx, *r.Policy)
		}
		return r, err
	}
	s := remote.Service(namespace, name)
	if s == nil {
		return serviceResult{}, &failure{
			code: exitError, text: fmt.Sprintf("service %q isn't registered in namespace %q of %s", name, namespace, remote.DC()),
			hint: fmt.Sprintf("'service list --dc %s' shows the services of that data centre", remote.DC()),
		}
	}
	s = verdict.Through(remote.link, s)
	r := serviceResult{Revision: remote.Rev(), Namespace: namespace, Name: name, Instances: remoteInstances(s, workers), Protected: s.Protected}
	if s.HasPolicy {
		r.Policy = &s.Policy
	}
	return r, nil
}

// noteFailover prints a note if lookups send the service's traffic to another data centre.
func (v *invocation) noteFailover(ctx context.Context, policy registry.Service) {
	route, err := v.readRoute(ctx, policy)
	switch dc := route.Whole.DC; {
	case err != nil:
		fmt.Fprintf(v.err, "Warning: cannot determine the service's failover target: %v\n", err)
	case dc != "":
		stale := ""
		if !route.StaleSince.IsZero() {
			stale = ", whose local replica is stale"
		}
		fmt.Fprintf(v.err, "Note: lookups fail over to %s%s; use --dc %[1]s to see the instances there\n", dc, stale)
	}
}

// readRoute reads a service's instances in this and the linked data centres, and applies the
// service's failover policy.
func (v *invocation) readRoute(ctx context.Context, policy registry.Service) (catalog.Route, error) {
	records, rev, err := registry.New(registry.Config{Store: v.client}).List(ctx, policy.NS, policy.Name)
	if err != nil {
		return catalog.Route{}, err
	}
	s := catalog.FromRecords(rev, records).WithPolicy(policy)
	all := func(*catalog.InstanceView) bool { return true }
	linked, err := s.ReadLinks(ctx, v.client, catalog.ServiceName{NS: policy.NS, Name: policy.Name}, policy.Failover...)
	if errors.Is(err, sdk.ErrPermissionDenied) && s.Service(policy.NS, policy.Name).Serving > 0 {
		return s.Route(policy.NS, policy.Name, all), nil
	} else if err != nil {
		return catalog.Route{}, err
	}
	route := linked.Route(policy.NS, policy.Name, all)
	return route, route.Err
}

// warnUnlinked warns about each data centre in a failover list that is not linked to this cluster,
// so that a typo is noticed before an outage.
func (v *invocation) warnUnlinked(ctx context.Context, dcs []string) {
	if len(dcs) == 0 {
		return
	}
	copies, _, err := linkstate.ReadableCopies(ctx, v.client)
	for _, dc := range dcs {
		if err == nil && !slices.ContainsFunc(copies, func(c linkstate.Copy) bool { return c.DC == dc && c.To == "" }) {
			fmt.Fprintf(v.err, "Warning: %s is not a linked data centre, so failover skips it until it is linked; see 'dc list'\n", dc)
		}
	}
}
