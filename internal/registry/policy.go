package registry

import (
	"context"
	"fmt"
	"time"

	"github.com/musterhq/muster/sdk"
)

// GetService reads a service's policy and reports whether there is one.
func (r *Registry) GetService(ctx context.Context, ns, name string) (Service, bool, error) {
	res, err := r.cfg.Store.Get(ctx, ServiceKey(ns, name))
	if err != nil {
		return Service{}, false, err
	}
	kv, ok := res.First()
	if !ok {
		return Service{}, false, nil
	}
	s, err := DecodeService(ns, name, kv.Value)
	return s, true, err
}

// PutService stores a service's policy. It preserves unknown fields of the stored policy.
func (r *Registry) PutService(ctx context.Context, s Service) error {
	_, err := r.ChangeService(ctx, s.NS, s.Name, func(old *Service) {
		n := s
		n.KeepUnknown(old)
		*old = n
	})
	return err
}

// ChangeService applies change to a service's policy and returns the stored result. It starts from
// the zero policy if none is stored or the stored one is undecodable. change is called again after
// a concurrent update.
func (r *Registry) ChangeService(ctx context.Context, ns, name string, change func(*Service)) (Service, error) {
	key := ServiceKey(ns, name)
	for range maxAttempts {
		res, err := r.cfg.Store.Get(ctx, key)
		if err != nil {
			return Service{}, err
		}
		kv, _ := res.First()
		s, err := DecodeService(ns, name, kv.Value)
		if err != nil {
			s = Service{NS: ns, Name: name}
		}
		s.AtUnixMS = time.Now().UnixMilli()
		change(&s)
		if err := s.Validate(); err != nil {
			return s, fmt.Errorf("service %s.%s: %w", s.Name, s.NS, err)
		}
		t, err := r.cfg.Store.Txn(ctx, sdk.Txn{
			If:   []sdk.Cmp{sdk.CmpMod(key, "=", kv.ModRevision)},
			Then: []sdk.Op{sdk.OpPut(key, s.Encode())},
		})
		if err != nil || t.Succeeded {
			return s, err
		}
	}
	return Service{}, fmt.Errorf("service %s.%s: %w", name, ns, ErrContention)
}

// DeleteService removes a service's policy and reports whether there was one. Its instances stay.
func (r *Registry) DeleteService(ctx context.Context, ns, name string) (bool, error) {
	res, err := r.cfg.Store.Txn(ctx, sdk.Txn{Then: []sdk.Op{sdk.OpDelete(ServiceKey(ns, name))}})
	return err == nil && res.Results[0].Delete.Deleted > 0, err
}
