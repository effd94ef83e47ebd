package catalog

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/retry"
)

// A catalog that was cut off from the cluster was probably not alone. When it reconnects, it finds
// that other hosts' leases have expired, although those hosts are about to reconnect too. For a short
// time, it therefore treats the instances that expired meanwhile as merely silent.

// reconnectTime is the longest time that a client waits between attempts to connect.
const reconnectTime = 3 * time.Second

// A reprieve is the time that other hosts get to return.
type reprieve struct {
	before       *Snapshot // the snapshot that was served during the outage; nil if there was none
	since, until time.Time // since is when the outage was last seen
}

// watchOutages grants reprieves until the returned function is called. ttl is the usual TTL of the
// hosts' leases.
func (c *Catalog) watchOutages(ctx context.Context, ttl time.Duration) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() {
		for retry.Sleep(ctx, ttl/6) {
			// A lease outlasts any outage below two thirds of its TTL. A registrar tries again after
			// at most a third.
			c.updateReprieve(c.Staleness() >= ttl/2, ttl/6+ttl/3+reconnectTime)
		}
	})
	return func() { cancel(); running.Wait() }
}

func (c *Catalog) updateReprieve(cutOff bool, length time.Duration) {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	switch s, r, now := c.snap.Load(), &c.reprieve, time.Now(); {
	case cutOff && s != nil && !s.fromFile:
		if r.since, r.until = now, now.Add(length); r.before == nil {
			r.before = s
		}
	case r.before != nil && !now.Before(r.until):
		if *r = (reprieve{}); len(s.spared) > 0 {
			c.publishLocked(Change{Old: s, New: s})
		}
	}
}

// apply replaces ch.New with a snapshot in which the changed services keep their expired instances,
// or in which none does if the reprieve is over.
func (r *reprieve) apply(ch *Change) {
	if ch.Old == nil || r.before == nil && len(ch.Old.spared) == 0 {
		return
	}
	var spared map[ServiceName]*ServiceView
	stored := ch.New.withSpared(nil)
	if r.before == nil || r.before.history != stored.history {
		ch.Services = slices.DeleteFunc(slices.Clone(ch.Services), func(n ServiceName) bool { return ch.Old.spared[n] != nil })
		ch.Services = slices.AppendSeq(ch.Services, maps.Keys(ch.Old.spared))
	} else {
		spared = maps.Collect(maps.All(ch.Old.spared))
		for _, n := range ch.Services {
			if spared[n] = r.spare(r.before.Service(n.NS, n.Name), stored.Service(n.NS, n.Name)); spared[n] == nil {
				delete(spared, n)
			}
		}
	}
	ch.New = stored.withSpared(spared)
}

// withSpared returns s with the given services in place of the stored ones.
func (s *Snapshot) withSpared(spared map[ServiceName]*ServiceView) *Snapshot {
	if len(spared)+len(s.spared) == 0 {
		return s
	}
	n := *s
	n.spared = spared
	return &n
}

// spare returns the service now, in which the instances that have expired since before are silent
// instead. It returns nil if none of them would get traffic. Either argument may be nil.
func (r *reprieve) spare(before, now *ServiceView) *ServiceView {
	if before == nil {
		return nil
	}
	v := ServiceView{NS: before.NS, Name: before.Name, Policy: discovery.Service{NS: before.NS, Name: before.Name}, Rev: before.Rev}
	if now != nil {
		v = *now
	}
	v.Instances, v.Workers, v.RetainedSince = slices.Clone(v.Instances), slices.Clone(v.Workers), r.since
	var ids []string
	for _, old := range before.Instances {
		k, listed := v.find(old.Instance.ID)
		if old.Lease == 0 || old.overdue() || listed && !v.Instances[k].overdue() {
			continue
		}
		if !listed {
			v.Instances = slices.Insert(v.Instances, k, old)
		}
		i := *v.Instances[k]
		i.Suspect, i.contact.early, i.contact.suspected = true, true, r.before.rev+1
		i.Status = discovery.Effective(&i.Instance, i.Health, i.Override, true)
		v.Instances[k], ids = &i, append(ids, i.Instance.ID)
	}
	v.selectAll(func(*InstanceView) {})
	if !slices.ContainsFunc(ids, func(id string) bool { return v.Instance(id).Serving }) {
		return nil
	}
	return &v
}
