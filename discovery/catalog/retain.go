package catalog

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// A restored or replaced cluster lacks recently registered services until their owners register
// them again. Until then, the catalog retains and serves the instances and the addresses of
// hosts that it knew before. This file has the rule for whole and partial snapshots alike.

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

// retaining reports whether the snapshot may retain anything.
func (s *Snapshot) retaining() bool { return !s.firstRetained.IsZero() }

// replacedBy reports whether a cluster with the given history ID has replaced that of s.
func (s *Snapshot) replacedBy(history string) bool {
	return s.history != history && s.history != "" && history != ""
}

// retainFrom adds what old, which may be nil, retains. If the cluster was restored or replaced
// since old, it also retains the rest of old, except for drained instances and lost hosts. A
// partial snapshot retains only what belongs to its topics.
func (b *builder) retainFrom(old *Snapshot, replaced bool, rev int64) {
	if old == nil || !replaced && !old.retaining() {
		return
	}
	var now time.Time // stays zero if no new retention begins
	if replaced {
		now = time.Now()
	}
	part := b.snap.part
	for _, i := range old.allInstances() {
		if (!replaced || !i.drained()) && (part == nil || part.covers(&i.Instance)) {
			b.retain(i, cmp.Or(old.retainedSince(i), now), rev)
		}
	}
	for node := range old.hostNames() {
		h, _ := old.Host(node)
		_, used := b.snap.nodes.get(node)
		if !h.Lost && (part == nil || used || part.topic(NodeTopic("", node)) != nil || part.coversAddr(h.Addr)) {
			b.retainHost(node, h, cmp.Or(h.RetainedSince, now))
		}
	}
	if part == nil || part.topic(NamesTopic("")) == nil {
		return
	}
	undrained := func(i *InstanceView) bool { return !i.drained() }
	for n := range old.Names("") {
		if v := old.Service(n.NS, n.Name); n.HasInstances && (!replaced || v == nil || slices.ContainsFunc(v.Instances, undrained)) {
			b.retainName(n, cmp.Or(n.RetainedSince, now))
		}
	}
}

// allInstances returns the instances of the local snapshot s. For a partial snapshot, the list has
// duplicates.
func (s *Snapshot) allInstances() (all []*InstanceView) {
	for _, v := range s.services.all() {
		all = append(all, v.Instances...)
	}
	if s.part != nil {
		for st := range s.part.topics.all() {
			instances, _ := s.contentOf(st.sub.topic)
			all = append(all, instances...)
		}
	}
	return all
}

// retain adds a copy of an instance, without its lease, that has been retained since the given
// time. Like retainHost and retainName, it does nothing if that time is zero or there is a
// replacement. The caller must call overrideRetained once it knows the current overrides.
func (b *builder) retain(i *InstanceView, since time.Time, rev int64) {
	ref := i.Instance.Ref()
	v := b.snap.stored(ref.NS, ref.Svc)
	if since.IsZero() || v != nil && (len(v.Instances) > 0 && v.RetainedSince.IsZero() || v.Instance(ref.ID) != nil) {
		return
	}
	b.place(ref, &InstanceView{
		Instance: i.Instance, Health: i.Health, Override: i.Override, Suspect: i.Suspect, Rev: rev, contact: contact{early: i.contact.early},
	}, rev)
	b.service(ref.NS, ref.Svc).RetainedSince, b.renamed = since, true
	b.snap.noteRetained(since)
}

func (b *builder) retainHost(node string, h Host, since time.Time) {
	if _, listed := b.snap.hosts.get(node); !listed && !since.IsZero() {
		h.RetainedSince = since
		b.putHost(node, h)
		b.snap.noteRetained(since)
	}
}

// retainName keeps a service in the list of names of a partial snapshot, which may lack its
// instances.
func (b *builder) retainName(n ServiceSummary, since time.Time) {
	key := n.NS + "/" + n.Name
	if _, listed := b.snap.retainedNames.get(key); !listed && !since.IsZero() {
		n.RetainedSince, b.renamed = since, true
		b.snap.retainedNames.set(b.e, key, &n)
		addCount(b.e, &b.snap.namespaces, n.NS, 1)
		b.snap.noteRetained(since)
	}
}

// overrideRetained gives each retained instance the override that the current cluster has for it.
func (b *builder) overrideRetained(rev int64, overrideOf func(ref registry.Ref, node string) *registry.Override) {
	for _, v := range b.snap.retainedServices() {
		for _, i := range v.Instances {
			if o := overrideOf(i.Instance.Ref(), i.Instance.Node); !sameOverride(o, i.Override) {
				b.putOverride(i.Instance.Ref(), o, rev)
			}
		}
	}
}

func (v *InstanceView) drained() bool {
	return v.Status == registry.StatusDraining || v.Status == registry.StatusMaintenance
}

func (s *Snapshot) noteRetained(since time.Time) {
	if !s.retaining() || since.Before(s.firstRetained) {
		s.firstRetained = since
	}
}

// retainedServices returns the services that have retained instances.
func (s *Snapshot) retainedServices() (views []*ServiceView) {
	if !s.retaining() {
		return nil
	}
	for _, v := range s.services.all() {
		if !v.RetainedSince.IsZero() {
			views = append(views, v)
		}
	}
	return views
}

// retainedSince returns since when one of the snapshot's instances has been retained, or zero.
func (s *Snapshot) retainedSince(i *InstanceView) time.Time {
	if v := s.stored(i.Instance.NS, i.Instance.Svc); v != nil {
		return v.RetainedSince
	}
	return time.Time{}
}

// retains reports whether ref is a retained instance. If anyID is set, it reports whether ref's
// service has any retained instances.
func (s *Snapshot) retains(ref registry.Ref, anyID bool) bool {
	if !s.retaining() {
		return false
	}
	v := s.stored(ref.NS, ref.Svc)
	if v == nil || v.RetainedSince.IsZero() {
		return false
	}
	_, found := findID(v.Instances, ref.ID)
	return found || anyID
}

// noteRegistered ends the retention of a service that has an instance again. A worker replaces only
// the retained instance with its ID. Call noteRegistered before adding the instance or worker.
func (b *builder) noteRegistered(ref registry.Ref, worker bool, rev int64) {
	switch {
	case !b.snap.retaining(), worker && !b.snap.retains(ref, false):
	case worker && len(b.snap.stored(ref.NS, ref.Svc).Instances) > 1:
		b.deleteInstance(ref, rev)
		b.renamed = true
	default:
		b.release(ServiceName{ref.NS, ref.Svc}, rev)
	}
}

// release removes what is retained of a service, if anything.
func (b *builder) release(n ServiceName, rev int64) {
	if _, ok := b.snap.retainedNames.get(n.String()); ok {
		b.snap.retainedNames.remove(b.e, n.String())
		addCount(b.e, &b.snap.namespaces, n.NS, -1)
		b.renamed = true
	}
	if v := b.snap.stored(n.NS, n.Name); v == nil || v.RetainedSince.IsZero() {
		return
	}
	v := b.service(n.NS, n.Name)
	for len(v.Instances) > 0 {
		b.index(v, b.removeMember(v, v.Instances[len(v.Instances)-1].Instance.ID), nil)
	}
	v.RetainedSince, b.renamed = time.Time{}, true
	b.finishService(v, rev)
}

// releaseUntil removes whatever has been retained since limit or earlier. It returns the number of
// services that have lost their instances.
func (b *builder) releaseUntil(limit time.Time, rev int64) (services int) {
	old := b.snap
	b.e, b.snap.firstRetained = new(edit), time.Time{} // the new edit leaves the tries of old unchanged
	ended := func(since time.Time) bool {
		if since.After(limit) {
			b.snap.noteRetained(since)
		}
		return !since.IsZero() && !since.After(limit)
	}
	for _, v := range old.retainedServices() {
		if ended(v.RetainedSince) {
			b.release(v.name(), rev)
			services++
		}
	}
	for node, h := range old.hosts.all() {
		if ended(h.RetainedSince) {
			b.deleteHost(node)
		}
	}
	for _, n := range old.retainedNames.all() {
		if ended(n.RetainedSince) {
			b.release(ServiceName{n.NS, n.Name}, rev)
		}
	}
	return services
}

// nextExpiry returns the earliest time at which a retention in s can end, or zero.
func (c *Catalog) nextExpiry(s *Snapshot) time.Time {
	if !s.retaining() {
		return time.Time{}
	}
	return s.firstRetained.Add(c.retention())
}

func (c *Catalog) expiryDue(s *Snapshot) bool {
	return s.retaining() && !c.nextExpiry(s).After(time.Now())
}

// expire removes what has been retained for long enough from the snapshot that b builds.
func (c *Catalog) expire(b *builder, rev int64) {
	if n := b.releaseUntil(time.Now().Add(-c.retention()), rev); n > 0 {
		c.logger.Warn(retentionEnded, "services", n)
	}
}

// expireWhole applies expire to the whole snapshot ch.New, if that is due.
func (c *Catalog) expireWhole(ch *Change) {
	s := ch.New
	if !c.expiryDue(s) {
		return
	}
	b := newBuilder(s)
	c.expire(b, s.rev)
	ch.Services, ch.Hosts = append(ch.Services, b.changedServices()...), append(ch.Hosts, b.changedHosts(s, false)...)
	ch.New = b.publish(s.rev, s.syncedAt)
	ch.compact()
}

// runRetention expires retained instances and keeps their file up to date until ctx ends.
func (c *Catalog) runRetention(ctx context.Context) {
	save := func() { c.retained.save(c.Snapshot()) }
	defer save()
	for {
		var due <-chan time.Time
		wake := c.retaining
		if until := c.publishExpiry(); !until.IsZero() {
			due, wake = time.After(min(retentionTick, time.Until(until))), nil
		}
		save()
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
	c.expireWhole(&ch)
	if ch.New != s {
		c.publishLocked(ch)
	}
	return c.nextExpiry(ch.New)
}
