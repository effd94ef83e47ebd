package ctl

import (
	"context"
	"errors"
	"slices"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
	"github.com/musterhq/muster/sdk"
)

// warnOfDrainedInstances warns of each service of the drained instances that has no healthy one
// left. It reads only those services, and skips the ones that the user may not read.
func (v *invocation) warnOfDrainedInstances(ctx context.Context, store registry.Store, drained []registry.Ref) {
	reg := registry.New(registry.Config{Store: serviceReader{store}, Workers: true})
	isDrained := func(rec registry.Record) bool { return slices.Contains(drained, rec.Ref) }
	var services []registry.Ref
	for _, ref := range drained {
		if service := (registry.Ref{NS: ref.NS, Svc: ref.Svc}); !slices.Contains(services, service) {
			services = append(services, service)
		}
	}
	records, errs := make([][]registry.Record, len(services)), make([]error, len(services))
	inParallelUpTo(parallelChanges, services, func(i int, service registry.Ref) {
		records[i], _, errs[i] = reg.List(ctx, service.NS, service.Svc)
	})

	for i, service := range services {
		name, err := serviceOfRef(service), errs[i]
		if err == nil {
			v.warnIfNoneHealthy(name, records[i], isDrained)
		} else if !errors.Is(err, sdk.ErrPermissionDenied) {
			v.notef("Warning: could not check whether %s still has a healthy instance: %s\n", name, message(err))
		}
	}
}

// warnOfDrainedNode warns of each service on a node that has no healthy instance elsewhere.
func (v *invocation) warnOfDrainedNode(records []registry.Record, node string) {
	isDrained := func(rec registry.Record) bool { return rec.Instance.Node == node }
	var names []string
	byService := map[string][]registry.Record{}
	for _, rec := range records {
		name := serviceOfRef(rec.Ref)
		byService[name] = append(byService[name], rec)
		if isDrained(rec) && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}

	for _, name := range names {
		v.warnIfNoneHealthy(name, byService[name], isDrained)
	}
}

// warnIfNoneHealthy warns unless a healthy instance of a service can take over from the drained
// ones. A worker gets no traffic, so it can replace only another worker.
func (v *invocation) warnIfNoneHealthy(name string, records []registry.Record, isDrained func(registry.Record) bool) {
	needsTraffic := slices.ContainsFunc(records, func(rec registry.Record) bool {
		return isDrained(rec) && !rec.Instance.Worker
	})
	left := slices.DeleteFunc(slices.Clone(records), func(rec registry.Record) bool {
		return isDrained(rec) || (needsTraffic && rec.Instance.Worker)
	})
	if state := verdict.OfRecords(left, 0); state != verdict.Healthy && state != verdict.Degraded {
		v.notef("Warning: the drain leaves %s without a healthy instance\n", name)
	}
}

// serviceOfRef returns the name of an instance's service, as commands accept it.
func serviceOfRef(ref registry.Ref) string {
	return hostrecord.ServiceName(ref.NS, ref.Svc)
}

// A serviceReader lets a user who may read only a service's own keys list its instances. It treats
// the hosts' drains and the suspect leases as absent if the user may not read them. That can only
// make an instance look healthier, so it causes no false warning.
type serviceReader struct{ registry.Store }

func (s serviceReader) Get(ctx context.Context, key string, opts ...sdk.Option) (sdk.GetResult, error) {
	res, err := s.Store.Get(ctx, key, opts...)
	if errors.Is(err, sdk.ErrPermissionDenied) && (key == keyspace.NodeOverrides || key == keyspace.Suspects) {
		return sdk.GetResult{}, nil
	}
	return res, err
}
