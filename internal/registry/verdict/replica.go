package verdict

import (
	"slices"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// Through returns a service of a linked data centre as a list must show it. A link that is stale or
// stuck confirms nothing, so the healthy instances are then suspect. They keep their traffic. The zero
// link stands for the local data centre.
func Through(link catalog.Link, v *catalog.ServiceView) *catalog.ServiceView {
	if !link.Stale && link.Error == "" {
		return v
	}
	n := *v
	n.Instances, n.Workers = unconfirmed(v.Instances), unconfirmed(v.Workers)
	return &n
}

func unconfirmed(instances []*catalog.InstanceView) []*catalog.InstanceView {
	instances = slices.Clone(instances)
	for k, i := range instances {
		if i.Status.Serving() {
			n := *i
			n.Suspect, n.Status = true, registry.StatusSuspect
			instances[k] = &n
		}
	}
	return instances
}
