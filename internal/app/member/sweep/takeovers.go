package sweep

import (
	"maps"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/catalog"
)

// takeovers finds the expired instances whose traffic a standby or another data centre has taken, as of
// one view. A demoted primary accepts connections too, and would get writes again whenever its successor
// restarted. Its suspect time must therefore end.
type takeovers struct {
	view     *machine.View
	registry *catalog.Snapshot
	late     renewals
	silences silences
	known    map[serviceTier]bool // the results of byStandby
}

type serviceTier struct {
	service  *catalog.ServiceView
	priority uint32
}

// outageAftermath is how long after one host others may still be returning from the same outage.
const outageAftermath = 25 * time.Second

// silences holds when each host was last silent or lost, for outageAftermath.
type silences map[string]time.Time

func (a silences) update(hosts map[string]*sweptHost, late renewals, now time.Time) {
	maps.DeleteFunc(a, func(_ string, at time.Time) bool { return now.Sub(at).Abs() > outageAftermath })
	for node, h := range hosts {
		if r := late[h.Lease]; r.Remaining < r.TTL/3 || !h.Lost.IsZero() {
			a[node] = now
		}
	}
}

// confirms reports whether i is healthy, and its host is in contact and renews its lease.
func (late renewals) confirms(i *catalog.InstanceView) bool {
	_, isLate := late[i.Lease]
	return i.Status.Serving() && !i.Suspect && !isLate
}

// byStandby reports whether all leases at the priority of in have expired, and a standby is confirmed.
// A standby that has just returned does not count, because the same outage may have cut off the primary.
func (t *takeovers) byStandby(in *discovery.Instance) bool {
	tier := serviceTier{t.registry.Service(in.NS, in.Svc), in.PriorityOrDefault()}
	if result, ok := t.known[tier]; ok || tier.service == nil {
		return result
	}

	onTime, hasStandby := false, false
	for _, i := range tier.service.Instances {
		if i.Instance.PriorityOrDefault() > tier.priority {
			hasStandby = hasStandby || (t.late.confirms(i) && t.silences[i.Instance.Node].IsZero())
		} else if l, _ := t.view.Leases.Lookup(i.Lease); l.Suspect == 0 {
			onTime = onTime || i.Status.Serving() || i.Health.FailsProvisionally()
		}
	}
	t.known[tier] = hasStandby && !onTime
	return t.known[tier]
}

// byDataCentre reports whether the service of in has failed over.
func (t *takeovers) byDataCentre(in *discovery.Instance) bool {
	unprobed := t.registry.WithProbesOf(&catalog.Snapshot{}) // this is no lookup, and must cause no probes
	return unprobed.Route(in.NS, in.Svc, func(*catalog.InstanceView) bool { return true }).Whole.DC != ""
}
