package registrar

import (
	"maps"

	"github.com/musterhq/muster/internal/registry"
)

// SetMaintenance keeps the given instances out of traffic, whichever source defines them. The map's
// values are the reasons that Consul's API shows. Each call replaces the earlier instances.
func (r *Registrar) SetMaintenance(reasons map[registry.Ref]string) error {
	r.defining.Lock()
	defer r.defining.Unlock()
	if maps.Equal(r.defining.maintenance, reasons) {
		return nil
	}
	r.defining.maintenance = maps.Clone(reasons)
	defer r.wakeReconciler()
	return r.rebuildDefinitions()
}

// withMaintenance applies SetMaintenance to a service of the node. The caller holds r.defining.
func (r *Registrar) withMaintenance(s ServiceConfig, node string) ServiceConfig {
	reason, ok := r.defining.maintenance[s.ref(node)]
	if !ok {
		return s
	}
	s.Draining = true
	if s.Consul != nil {
		s.Consul = new(*s.Consul)
		s.Consul.Maintenance = reason
	}
	return s
}
