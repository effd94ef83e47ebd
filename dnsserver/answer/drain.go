package answer

import (
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/consuldef"
)

// ttl returns the TTL of a service's records. Its instances' hints lower only the default.
func (b *builder) ttl(v *catalog.ServiceView) uint32 {
	if v.Policy.DNSTTL != 0 {
		return v.Policy.DNSTTL
	}
	ttl := b.z.cfg.TTL
	if b.z.fixedTTL {
		return ttl
	}
	for _, i := range v.Instances {
		if hint := i.Instance.DNSTTLHint; hint != 0 {
			ttl = min(ttl, hint)
		}
	}
	return ttl
}

// absentTTL stands for the TTL of a service whose instances, and so their hints, are gone. Its only
// sidecar may be restarting.
const absentTTL = 1

// limitNegativeTTL keeps a negative answer about a service from outlasting its records. Otherwise a
// resolver would deny an instance that a fresh SRV record names. v is nil for an unknown service.
func (b *builder) limitNegativeTTL(v *catalog.ServiceView, instances int) {
	switch {
	case b.z.fixedNegativeTTL:
	case v != nil && (instances > 0 || v.Policy.DNSTTL != 0):
		b.negativeTTL = min(b.negativeTTL, b.ttl(v))
	case b.z.fixedTTL:
		b.negativeTTL = min(b.negativeTTL, b.z.cfg.TTL)
	default:
		b.negativeTTL = absentTTL
	}
}

// asTarget returns the view of an instance from which its own name gets addresses. An instance that
// drains itself counts as serving there, because clients may still hold SRV records that name it.
// One that an operator has taken out does not.
func asTarget(i *catalog.InstanceView) *catalog.InstanceView {
	if i.Instance.State != registry.StateDraining || (i.Override != nil && i.Override.Admin != "") {
		return i
	}
	if given, _ := consuldef.Decode(i.Instance.Consul); given.Maintenance != "" {
		return i
	}

	target := *i
	target.Serving = true
	return &target
}
