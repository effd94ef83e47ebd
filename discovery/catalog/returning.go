package catalog

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// A catalog that was cut off from the cluster was probably not alone. When it reconnects, it finds
// that other hosts' leases have expired, although those hosts are about to reconnect too. For a short
// time, it therefore treats the instances that expired meanwhile as merely silent.
//
// That applies after an outage of over half a lease's TTL, and lasts up to 23 s. Meanwhile the
// silence of those hosts neither empties a service nor fails it over, and such answers are stale.

// reconnectTime is the longest time that a client waits between attempts to connect.
const reconnectTime = 3 * time.Second

// A gracePeriod is the time that other hosts get to return. The zero value means that there is none.
type gracePeriod struct {
	since    time.Time // when the outage was last seen
	caughtUp time.Time // later changes did not happen during the outage
	until    time.Time
}

// sparedServices holds the services that a snapshot returns in place of the stored ones. A nil
// pointer holds none.
type sparedServices struct{ views map[ServiceName]*ServiceView }

func (s *sparedServices) service(n ServiceName) *ServiceView {
	if s == nil {
		return nil
	}
	return s.views[n]
}

// watchOutages grants grace periods until the returned function is called. ttl is the usual TTL of the
// hosts' leases.
func (c *Catalog) watchOutages(ctx context.Context, ttl time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() {
		for retry.Sleep(ctx, ttl/6) {
			// A lease outlasts any outage below two thirds of its TTL. A registrar tries again after
			// at most a third.
			now := time.Now()
			if c.Staleness() >= ttl/2 {
				c.setGracePeriod(gracePeriod{now, now.Add(ttl/6 + time.Second), now.Add(ttl/6 + ttl/3 + reconnectTime)})
			} else if g := c.grace; g != (gracePeriod{}) && now.After(g.until) { // only this goroutine writes it
				c.setGracePeriod(gracePeriod{})
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

func (c *Catalog) setGracePeriod(g gracePeriod) {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	c.grace = g
	if s := c.snap.Load(); g == (gracePeriod{}) && s != nil && s.spared != nil {
		c.publishLocked(Change{Old: s, New: s})
	}
}

// apply replaces ch.New with a snapshot in which the changed services keep their expired instances,
// or in which none does if the grace period is over.
func (g gracePeriod) apply(ch *Change) {
	if ch.Old == nil || g == (gracePeriod{}) && ch.Old.spared == nil {
		return
	}
	views, stored := map[ServiceName]*ServiceView{}, ch.New.withSpared(nil)
	if ch.Old.spared != nil {
		maps.Copy(views, ch.Old.spared.views)
	}
	if g == (gracePeriod{}) || ch.Old.history != stored.history {
		ch.Services = slices.DeleteFunc(slices.Clone(ch.Services), func(n ServiceName) bool { return views[n] != nil })
		ch.Services, ch.New = slices.AppendSeq(ch.Services, maps.Keys(views)), stored
		return
	}
	for _, n := range ch.Services {
		if views[n] == nil && time.Now().After(g.caughtUp) {
			continue
		}
		views[n] = g.spare(ch.Old.Service(n.NS, n.Name), stored.Service(n.NS, n.Name), stored.Kept(n))
		if views[n] == nil {
			delete(views, n)
		}
	}
	ch.New = stored.withSpared(views)
}

// withSpared returns s with the given services in place of the stored ones.
func (s *Snapshot) withSpared(views map[ServiceName]*ServiceView) *Snapshot {
	if len(views) == 0 && s.spared == nil {
		return s
	}
	n := s.overlay()
	n.spared = nil
	if len(views) > 0 {
		n.spared = &sparedServices{views}
	}
	return n
}

// spare returns the service now, in which the instances that got traffic before and have expired are
// silent instead. It returns nil if none of them would get traffic. Either service may be nil.
//
// An instance that is no longer listed may have been deregistered. It is spared only if it is kept, or
// if clients have nowhere else to go.
func (g gracePeriod) spare(before, now *ServiceView, records []*kept.Record) *ServiceView {
	if before == nil {
		return nil
	}
	v := ServiceView{
		NS: before.NS, Name: before.Name, Policy: registry.Service{NS: before.NS, Name: before.Name}, Rev: before.Rev,
	}
	if now != nil {
		v = *now
	}
	stranded := v.Serving == 0 && len(v.Policy.Failover) == 0
	v.Instances, v.Workers, v.RetainedSince = slices.Clone(v.Instances), slices.Clone(v.Workers), g.since
	var ids []string
	for _, old := range before.includingStandbys().Instances {
		k, listed := findID(v.Instances, old.Instance.ID)
		if !old.Serving || old.Lease == 0 || old.overdue() || (listed && !v.Instances[k].overdue()) {
			continue
		}
		isKept := slices.ContainsFunc(records, func(r *kept.Record) bool { return r.Instance.ID == old.Instance.ID })
		if !listed && !isKept && !stranded {
			continue
		}
		if !listed {
			v.Instances = slices.Insert(v.Instances, k, old)
		}
		i := *v.Instances[k]
		i.Suspect, i.contact.early = true, true
		i.Status = registry.Effective(&i.Instance, i.Health, i.Override, true)
		v.Instances[k], ids = &i, append(ids, i.Instance.ID)
	}
	v.selectAll(func(*InstanceView) {})
	usable := v.includingStandbys()
	if !slices.ContainsFunc(ids, func(id string) bool { return usable.Instance(id).Serving }) {
		return nil
	}
	return &v
}
