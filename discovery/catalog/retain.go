package catalog

import (
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/discovery"
)

// A restored or replaced cluster lacks recently registered services until their owners register
// them again. Until then, the catalog retains and serves the instances and the addresses of
// hosts that it knew before.

const (
	// maxRetention is the longest time for which instances from before a restore are served.
	maxRetention = 10 * time.Minute
	// retentionTick is how often the file of retained instances is updated.
	retentionTick = 2 * time.Second

	retentionEnded = "dropping the instances retained since the cluster was restored, because their services were not registered again in time"
)

// retention returns how long instances are retained.
func (c *Catalog) retention() time.Duration {
	if c.cfg.MaxAge > 0 {
		return min(maxRetention, c.cfg.MaxAge)
	}
	return maxRetention
}

// ObserveHistory implements cache.HistoryObserver.
func (m *mirror) ObserveHistory(id string, replaced bool) {
	m.b.snap.history, m.replaced = id, replaced
}

// retainFrom copies instances from the previous snapshot, "old", into the snapshot being built from
// a new listing. It does so only for services that would otherwise have no instances. If the
// cluster was restored or replaced, it considers all services. Otherwise it considers only the
// services that already had retained instances. It treats the addresses of hosts in the same way,
// but drops those of lost hosts.
func (m *mirror) retainFrom(old *Snapshot, replaced bool, rev int64) {
	if old == nil || !replaced && old.firstRetained.IsZero() {
		return
	}
	now := time.Now()
	for _, v := range old.services.all() {
		if !v.RetainedSince.IsZero() {
			m.retain(v, v.RetainedSince, rev)
		} else if replaced {
			m.retain(v, now, rev)
		}
	}
	for node, h := range old.hosts.all() {
		if h.RetainedSince.IsZero() && replaced && !h.Lost {
			h.RetainedSince = now
		}
		m.retainHost(node, h)
	}
}

// retainHost adds a retained host to the snapshot being built, unless that snapshot has an address
// for the node.
func (m *mirror) retainHost(node string, h Host) {
	if _, listed := m.b.snap.hosts.get(node); !listed && !h.RetainedSince.IsZero() {
		m.b.putHost(node, h)
		m.b.snap.noteRetained(h.RetainedSince)
	}
}

// retain copies the instances of the service view "old" into the snapshot being built. It does
// nothing if that snapshot already has instances of the service. Drained instances are left out.
// Policies, overrides and leases from before the restore are dropped.
func (m *mirror) retain(old *ServiceView, since time.Time, rev int64) {
	b := m.b
	if v := b.snap.Service(old.NS, old.Name); v != nil && len(v.Instances) > 0 {
		return
	}
	for _, i := range old.Instances {
		ref := discovery.Ref{NS: old.NS, Svc: old.Name, ID: i.Instance.ID}
		if i.drained() || b.snap.Instance(ref.NS, ref.Svc, ref.ID) != nil {
			continue
		}
		b.place(ref, &InstanceView{Instance: i.Instance, Health: i.Health, Suspect: i.Suspect, Rev: rev, contact: contact{early: i.contact.early}}, rev)
		m.updateOverride(b, ref, i.Instance.Node, rev)
		b.service(old.NS, old.Name).RetainedSince = since
		b.snap.noteRetained(since)
	}
}

func (v *InstanceView) drained() bool {
	return v.Status == discovery.StatusDraining || v.Status == discovery.StatusMaintenance
}

func (s *Snapshot) noteRetained(since time.Time) {
	if s.firstRetained.IsZero() || since.Before(s.firstRetained) {
		s.firstRetained = since
	}
}

// retains reports whether ref is a retained instance. If anyID is set, it reports whether ref's
// service has any retained instances.
func (s *Snapshot) retains(ref discovery.Ref, anyID bool) bool {
	if s.firstRetained.IsZero() {
		return false
	}
	v := s.Service(ref.NS, ref.Svc)
	if v == nil || v.RetainedSince.IsZero() {
		return false
	}
	_, found := v.find(ref.ID)
	return found || anyID
}

// release removes the retained instances of a service.
func (b *builder) release(ns, name string, rev int64) {
	v := b.service(ns, name)
	for _, i := range slices.Backward(slices.Clone(v.Instances)) {
		b.remove(v, i.Instance.ID)
	}
	v.RetainedSince = time.Time{}
	b.finishService(v, rev)
}

// expireRetained removes from ch.New the instances and hosts whose retention has ended.
func (c *Catalog) expireRetained(ch *Change) {
	s, limit := ch.New, time.Now().Add(-c.retention())
	if s.firstRetained.IsZero() || s.firstRetained.After(limit) {
		return
	}
	b := newBuilder(s)
	b.snap.firstRetained = time.Time{}
	for _, v := range s.services.all() {
		switch {
		case v.RetainedSince.IsZero():
		case v.RetainedSince.After(limit):
			b.snap.noteRetained(v.RetainedSince)
		default:
			b.release(v.NS, v.Name, s.rev)
		}
	}
	for node, h := range s.hosts.all() {
		switch {
		case h.RetainedSince.IsZero():
		case h.RetainedSince.After(limit):
			b.snap.noteRetained(h.RetainedSince)
		default:
			b.deleteHost(node)
		}
	}
	if len(b.changed) > 0 {
		c.logger.Warn(retentionEnded, "services", len(b.changed))
	}
	for _, name := range ch.Services {
		b.changed[name] = true
	}
	for _, name := range ch.Hosts {
		b.touchHost(name.Node)
	}
	ch.Hosts = b.changedHosts(ch.Old, false)
	ch.Services, ch.New = b.changedServices(), b.publish(s.rev, s.syncedAt)
}

// runRetention expires retained instances and keeps their file up to date until ctx ends.
func (c *Catalog) runRetention(ctx context.Context) {
	file := retainedFile{catalog: c}
	defer file.save()
	for {
		var due <-chan time.Time
		wake := c.retaining
		if until := c.publishExpiry(); !until.IsZero() {
			due, wake = time.After(min(retentionTick, time.Until(until))), nil
		}
		file.save()
		select {
		case <-ctx.Done():
			return
		case <-due:
		case <-wake:
		}
	}
}

// publishExpiry publishes a snapshot without the instances whose retention has ended, if there are
// any. It returns the time of the next expiry, or zero.
func (c *Catalog) publishExpiry() time.Time {
	c.publishing.Lock()
	defer c.publishing.Unlock()
	s := c.snap.Load()
	if s == nil {
		return time.Time{}
	}
	ch := Change{Old: s, New: s}
	if c.expireRetained(&ch); ch.New != s {
		c.publishLocked(ch)
	}
	if ch.New.firstRetained.IsZero() {
		return time.Time{}
	}
	return ch.New.firstRetained.Add(c.retention())
}
