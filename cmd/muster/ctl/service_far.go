package ctl

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/far"
)

const dcUsage = "read this cluster's copy of a linked data centre"

// readCopy reads a service, or all, from the copy that --dc names, and warns if that is stale. It returns nil for the own data centre.
func (v *invocation) readCopy(ctx context.Context, dc string, svc catalog.ServiceName) (*catalog.Snapshot, error) {
	if dc == "" {
		return nil, nil
	}
	dc, err := discovery.ParseDC(dc)
	if err != nil {
		return nil, badArgs("--dc: %v", err)
	}
	s, err := catalog.NewSnapshot(0).ReadLinks(ctx, v.client, svc, dc)
	if err != nil || s.DC() == dc {
		return nil, err
	}
	there, err := s.In(dc)
	if l, _ := s.Link(dc); err == nil && l.Stale {
		fmt.Fprintf(v.err, "Warning: %s is unheard for %s; this is its last known state\n", dc, time.Since(l.Heard).Truncate(time.Second))
	}
	return there, err
}

// farInstances describes the instances of a service in a copy.
func farInstances(s *catalog.ServiceView, workers bool) []instanceLine {
	lines := []instanceLine{}
	for _, i := range s.WithWorkers() {
		if workers || !i.Instance.Worker {
			lines = append(lines, newInstanceLine(discovery.Record{Ref: i.Instance.Ref(), Instance: i.Instance, Health: i.Health, Override: i.Override, Rev: i.Rev}))
		}
	}
	return lines
}

// listServicesIn is listServices for the data centre that --dc names.
func (v *invocation) listServicesIn(ctx context.Context, dc, namespace string, workers bool) (servicesResult, error) {
	there, err := v.readCopy(ctx, dc, catalog.ServiceName{})
	if err != nil {
		return servicesResult{}, err
	}
	if there == nil {
		return listServices(ctx, v.client, namespace, workers)
	}
	r := servicesResult{Revision: there.Rev(), Services: []serviceLine{}}
	for s := range there.Services(namespace) {
		line := serviceLine{Namespace: s.NS, Name: s.Name}
		for _, i := range farInstances(s, workers) {
			line.count(i)
		}
		if line.Instances > 0 || s.HasPolicy {
			r.Services = append(r.Services, line)
		}
	}
	return r, nil
}

// showServiceIn is showService for the data centre that --dc names.
func (v *invocation) showServiceIn(ctx context.Context, dc, namespace, name string, workers bool) (serviceResult, error) {
	there, err := v.readCopy(ctx, dc, catalog.ServiceName{NS: namespace, Name: name})
	if err != nil {
		return serviceResult{}, err
	}
	if there == nil {
		return showService(ctx, v.client, namespace, name, workers)
	}
	s := there.Service(namespace, name)
	if s == nil {
		return serviceResult{}, &failure{
			code: exitError, text: fmt.Sprintf("service %q isn't registered in namespace %q of %s", name, namespace, there.DC()),
			hint: fmt.Sprintf("'service list --dc %s' shows those there are", there.DC()),
		}
	}
	r := serviceResult{Revision: there.Rev(), Namespace: namespace, Name: name, Instances: farInstances(s, workers)}
	if s.HasPolicy {
		r.Policy = &s.Policy
	}
	return r, nil
}

// warnUnlinked warns of data centres in a failover list that have no copy here: a typing mistake would otherwise show in an outage.
func (v *invocation) warnUnlinked(ctx context.Context, dcs []string) {
	if len(dcs) == 0 {
		return
	}
	copies, err := far.Copies(ctx, v.client)
	for _, dc := range dcs {
		if err == nil && !slices.ContainsFunc(copies, func(c far.Copy) bool { return c.DC == dc && c.To == "" }) {
			fmt.Fprintf(v.err, "Warning: %s is not a linked data centre, and is skipped until it is: see 'dc list'\n", dc)
		}
	}
}
