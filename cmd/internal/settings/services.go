package settings

import (
	"context"
	"fmt"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// SetPolicy stores p, unless that would change nothing or dryRun is set. It returns the revision at which
// the stored policy was written.
func (c Cluster) SetPolicy(ctx context.Context, p Policy, dryRun bool) (d Difference, revision int64, _ error) {
	r, err := c.get(ctx, registry.ServiceKey(p.NS, p.Name))
	if err != nil {
		return d, 0, err
	}
	kv, _ := r.First()
	s, err := registry.DecodeService(p.NS, p.Name, kv.Value)
	d = p.compare(s, err == nil)

	p.applyTo(&s)
	if err := s.Validate(); err != nil {
		return d, 0, fmt.Errorf("service %s.%s: %w", s.Name, s.NS, err)
	}
	if !d.Changed || dryRun {
		return d, kv.ModRevision, nil
	}
	revision, err = c.writePolicy(ctx, p)
	return d, revision, err
}

// writePolicy sets p's fields, and keeps what others write to the remaining ones meanwhile.
func (c Cluster) writePolicy(ctx context.Context, p Policy) (revision int64, _ error) {
	store := &registry.Noted{Store: c.Client}
	_, err := registry.New(registry.Config{Store: store}).ChangeService(ctx, p.NS, p.Name, p.applyTo)
	return store.Rev, err
}

func (c Cluster) readServices(ctx context.Context, s *state) error {
	r, err := c.get(ctx, keyspace.Services, sdk.WithPrefix())
	s.services = map[string]Policy{}
	all := PolicyFields()
	for _, kv := range r.KVs {
		_, ref, _ := registry.ParseKey(kv.Key) // an invalid key yields an invalid name
		policy, err := registry.DecodeService(ref.NS, ref.Svc, kv.Value)
		if err != nil || policy.Validate() != nil {
			s.invalid = append(s.invalid, kv.Key)
			continue
		}
		s.services[hostrecord.ServiceName(ref.NS, ref.Svc)] = Policy{Service: policy, Fields: all}
	}
	return err
}

func (p *planner) planServices() {
	invalid := map[string]bool{}
	for _, key := range p.have.invalid {
		invalid[key] = true
	}

	all := PolicyFields()
	for _, name := range sortedKeys(p.want.services) {
		o, want := object{Services, name}, p.want.services[name]
		have, exists := p.have.services[name]
		others := Policy{Service: have.Service, Fields: MissingFrom(all, want.Fields)}
		want.By = p.By
		if p.Prune || invalid[registry.ServiceKey(want.NS, want.Name)] {
			want.Fields = all
		} else if omitted := others.describe(); len(omitted) > 0 {
			p.prune(o.change(Compare(true, omitted, nil)))
		}

		if p.change(o, want.compare(have.Service, exists)) {
			p.plan.Failover = append(p.plan.Failover, want.Failover...)
			p.addStep(setKeys, o, func(ctx context.Context) error {
				_, err := p.writePolicy(ctx, want)
				return err
			})
		}
	}
	p.plan.Failover = union(p.plan.Failover)

	for _, name := range unlisted(p.have.services, p.want.services) {
		if o, have := (object{Services, name}), p.have.services[name]; p.prune(o.deletion(have.describe())) {
			p.addStep(deleteKeys, o, func(ctx context.Context) error {
				_, err := p.Client.Delete(ctx, registry.ServiceKey(have.NS, have.Name))
				return err
			})
		}
	}
}
