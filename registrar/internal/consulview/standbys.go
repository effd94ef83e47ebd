package consulview

import (
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// PassingOnly returns the filter of a lookup that lists only passing instances. If the service has
// standbys, the filter rejects warnings, or a primary that the lookup omits would hide them all.
func (v View) PassingOnly(
	n catalog.ServiceName, match func(*catalog.InstanceView) bool,
) func(*catalog.InstanceView) bool {
	if !v.Snapshot.Service(n.NS, n.Name).HasStandbys() {
		return match
	}
	return func(i *catalog.InstanceView) bool {
		return match(i) && (i.Health == nil || i.Health.Status != registry.StatusWarning)
	}
}
