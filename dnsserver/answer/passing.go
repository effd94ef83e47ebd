package answer

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/dnsname"
)

// leavesOut reports whether Config.OnlyPassing keeps an instance out of the answer for p. A warning
// still counts while the instance is suspect.
func (b *builder) leavesOut(i *catalog.InstanceView, p dnsname.Name) bool {
	if !b.z.cfg.OnlyPassing || p.Kind == dnsname.Instance || p.Kind == dnsname.PortInstance {
		return false
	}
	if i.Status == registry.StatusSuspect && i.Health != nil {
		return i.Health.Status == registry.StatusWarning
	}
	return i.Status == registry.StatusWarning
}

func (b *builder) withoutWarnings(instances []*catalog.InstanceView, p dnsname.Name) []*catalog.InstanceView {
	if !b.z.cfg.OnlyPassing {
		return instances
	}
	return slices.DeleteFunc(slices.Clone(instances), func(i *catalog.InstanceView) bool { return b.leavesOut(i, p) })
}
