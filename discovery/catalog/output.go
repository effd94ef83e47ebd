package catalog

import (
	"maps"
	"reflect"
	"slices"

	"github.com/musterhq/muster/internal/registry"
)

// OutputOnly reports whether the only change to a service of the local data centre is new output of
// checks that keep their status. Such a change does not affect where traffic goes.
func (c Change) OutputOnly(n ServiceName) bool {
	if c.Old == nil || c.Resync {
		return false
	}
	a, b := c.Old.Service(n.NS, n.Name), c.New.Service(n.NS, n.Name)
	if a == nil || b == nil || a.HasPolicy != b.HasPolicy || a.policyRev != b.policyRev || !a.RetainedSince.Equal(b.RetainedSince) {
		return false
	}
	if key := (siteService{"", n}); c.Old.probed.get(key) != c.New.probed.get(key) {
		return false
	}
	newOutput := false
	same := func(x, y *InstanceView) bool {
		if x == y {
			return true
		}
		if x.Health == nil || y.Health == nil || y.Status == registry.StatusStarting {
			return false
		}
		if !slices.Equal(x.Health.Provisional, y.Health.Provisional) ||
			!slices.Equal(x.Health.Mistyped, y.Health.Mistyped) {
			return false
		}
		if x.Health.Answered != y.Health.Answered {
			return false
		}
		newOutput = newOutput || x.Health.Reason != y.Health.Reason || !maps.Equal(x.Health.Reports, y.Health.Reports)
		return x.Health.SameStatus(y.Health) && x.Status == y.Status && x.Serving == y.Serving && x.Lease == y.Lease &&
			x.Suspect == y.Suspect && x.contact == y.contact && sameOverride(x.Override, y.Override) && reflect.DeepEqual(&x.Instance, &y.Instance)
	}
	return slices.EqualFunc(a.Instances, b.Instances, same) && slices.EqualFunc(a.Workers, b.Workers, same) && newOutput
}
