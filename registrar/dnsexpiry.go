package registrar

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// A policyReader is a Store that can read the policies of services, as that of NewStore can.
type policyReader interface {
	GetService(ctx context.Context, ns, name string) (registry.Service, bool, error)
}

// DNSExpiry returns how long after a drain clients may still use cached DNS answers for the
// registrar's services, or for those of the other instances. That is the longest TTL that one of
// them has set, and a second for the drain to reach the DNS servers. It is 0 if none has set a TTL.
// With an error, the result covers the policies that were read. One that the registrar may not read
// is no error, because a role may cover only instances, and most services set no TTL.
func (r *Registrar) DNSExpiry(ctx context.Context, others ...registry.Ref) (expiry time.Duration, err error) {
	policies, ok := r.store.(policyReader)
	if !ok {
		return 0, nil
	}
	services := map[registry.Ref]bool{}
	for _, ref := range append(sortedRefs(r.definitions()), others...) {
		services[registry.Ref{NS: ref.NS, Svc: ref.Svc}] = true
	}

	for service := range services {
		read, cancel := context.WithTimeout(ctx, storeTimeout)
		policy, _, err := policies.GetService(read, service.NS, service.Svc)
		cancel()
		if err != nil && !errors.Is(err, sdk.ErrPermissionDenied) {
			return expiry, err
		}
		if policy.DNSTTL != 0 {
			expiry = max(expiry, time.Duration(policy.DNSTTL+1)*time.Second)
		}
	}
	return expiry, nil
}
