package problem

import (
	"slices"
	"sync"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// An Index selects the services that the rules must examine. It reads the instances of only those
// services that have changed since its last call. The zero value is ready to use, and is safe for
// concurrent use.
type Index struct {
	mu     sync.Mutex
	last   *catalog.Snapshot
	well   map[*catalog.ServiceView]bool // for each service in last
	unwell []*catalog.ServiceView
}

// Unwell returns the services that have too few instances, or one that is not passing, or that
// may fail over. The snapshot may be nil. The caller must not modify the result.
func (x *Index) Unwell(snap *catalog.Snapshot) []*catalog.ServiceView {
	if snap == nil {
		return nil
	}
	x.mu.Lock()
	defer x.mu.Unlock()
	if snap == x.last {
		return x.unwell
	}
	known := x.well
	x.last, x.well, x.unwell = snap, make(map[*catalog.ServiceView]bool, len(known)), nil
	for v := range snap.Services("") {
		well, ok := known[v]
		if !ok {
			well = isWell(v)
		}
		x.well[v] = well
		if !well {
			x.unwell = append(x.unwell, v)
		}
	}
	return x.unwell
}

func isWell(v *catalog.ServiceView) bool {
	impaired := func(i *catalog.InstanceView) bool { return i.Status != registry.StatusPassing }
	if len(v.Instances) == 0 && (len(v.Workers) == 0 || len(v.Policy.Failover) > 0) {
		return false
	}
	return len(v.Instances)+len(v.Workers) >= int(v.Policy.MinHealthy) &&
		!slices.ContainsFunc(v.Instances, impaired) && !slices.ContainsFunc(v.Workers, impaired)
}
