package sweep

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// outdatedGrace is how long a returned agent has to rewrite its record before the leader deletes
// it. The agent may have been downgraded, or may have lost its permission.
const outdatedGrace = 10 * time.Second

// expirySlack is how long after its TTL a lease that still exists is assumed to have been renewed.
// The revocation of many expired leases takes time.
const expirySlack = time.Minute

// electionSlack covers the election timeout, which a new leader adds to each lease, and the
// intervals at which expiries are noticed.
const electionSlack = 2500 * time.Millisecond

// hostRecords maintains the host records and address keys. Its maps are keyed by node name.
type hostRecords struct {
	limits      limits
	suspectTime time.Duration
	elected     time.Time // when this leader began to sweep
	records     map[string]*sweptHost
	// orphans holds the address keys without a host record, and when each was first seen.
	orphans map[string]time.Time
	// losses holds a record to infer for each host whose latest change was an expiry.
	losses map[string]*hostrecord.Host
	// forgotten holds the services that lost hosts may still list although they were forgotten, each
	// with the revision of that deletion.
	forgotten map[string]int64
	// awaited holds the services for which a lost host still counts, each with the latest start of
	// an instance that was seen to be healthy.
	awaited map[string]time.Time
}

type sweptHost struct {
	hostrecord.Host
	rev  int64
	read time.Time // when this leader first read the revision rev
	// lease is the host's lease as last seen. It is zero if this leader has not seen the lease, or
	// if the lease was revoked.
	lease lease.Lease
	// ended is when the host left or was found to be lost, even if that could not be written.
	ended time.Time
	// silent is when the agent was last found to be silent; see relayed.go.
	silent time.Time
	// doubted is when a program missed a renewal, if the agent has neither made nor missed one since.
	doubted time.Time
	// outdated is since when the host's instances or its lease have contradicted the record.
	outdated time.Time
	// marked is set once the host's address key is known to need no mark of the loss.
	marked bool
}

// reload reads a host's keys. A record that cannot be decoded may be from a later release, and is
// left alone.
func (s *hostRecords) reload(v *machine.View, node string, now time.Time) {
	r, recorded := v.KV.Get([]byte(hostrecord.HostKey(node)))
	if _, addressed := v.KV.Get([]byte(hostrecord.AddressKey(node))); addressed && !recorded && !isExternal(v, node) {
		s.orphans[node] = now
	} else {
		delete(s.orphans, node)
	}
	if old := s.records[node]; recorded && old != nil && old.rev == r.ModRevision() {
		old.marked = false
		return
	}
	delete(s.records, node)
	if !recorded {
		return
	}
	if h, err := hostrecord.Decode[hostrecord.Host](r.Value()); err == nil {
		h.Problems = nil // save the memory
		l, _ := v.Leases.Lookup(h.Lease)
		s.records[node] = &sweptHost{Host: h, rev: r.ModRevision(), read: now, lease: l, ended: notAfter(cmp.Or(h.Left, h.Lost), now)}
	}
}

// lastContact estimates the last renewal of a lease that expired at the given time. The host has
// been up since joined, which may be zero. The result is zero if there is no sound estimate.
func (s *hostRecords) lastContact(l lease.Lease, joined, expired time.Time) time.Time {
	if l.ID == 0 {
		return time.Time{}
	}
	if l.Suspect != 0 {
		expired = notAfter(time.Unix(l.Suspect, 0).Add(-s.suspectTime), expired)
	}
	contact := expired.Add(-time.Duration(l.TTL) * time.Second)
	// An election restarts the TTL of each lease, which looks like a renewal.
	if !joined.IsZero() && joined.Before(s.elected.Add(-electionSlack)) && contact.Before(s.elected.Add(electionSlack)) {
		return time.Time{}
	}
	return hostrecord.Time(contact)
}

// noteExpiry records that an instance expired with the lease l, which is zero if it is unknown.
func (s *hostRecords) noteExpiry(in *registry.Instance, l lease.Lease, at time.Time) {
	if _, _, err := registry.ParseKey(registry.NodeOverrideKey(in.KnownNode())); err != nil {
		return // the instance names no host
	}
	var joined time.Time
	if in.StartUnixMS != 0 {
		joined = time.UnixMilli(in.StartUnixMS)
	}
	h := cmp.Or(s.losses[in.Node], &hostrecord.Host{Inferred: true})
	h.Lost, h.LastContact = at, s.lastContact(l, joined, at)
	h.Services = append(h.Services, hostrecord.ServiceName(in.NS, in.Svc))
	s.losses[in.Node] = h
}

// noteRevocation records that a lease was revoked, so its TTL says nothing about its last renewal.
func (s *hostRecords) noteRevocation(node string, id int64) {
	delete(s.losses, node)
	if h := s.records[node]; h != nil && h.Lease == id {
		h.lease = lease.Lease{}
	}
}

// hasInstance reports whether a host has an instance that matches. It ignores the instances that
// the registry retains from before a restore.
func hasInstance(v *machine.View, registry *catalog.Snapshot, node string, matches func(*catalog.InstanceView) bool) bool {
	stored := func(i *catalog.InstanceView) bool {
		if matches != nil && !matches(i) {
			return false
		}
		_, ok := v.KV.Get([]byte(i.Instance.Ref().InstanceKey()))
		return ok
	}
	return slices.ContainsFunc(registry.Node(node), stored) || slices.ContainsFunc(registry.NodeWorkers(node), stored)
}

// isContradictedBy reports whether an instance shows that a host which is lost or has left is
// running. The instances that a host leaves behind do not, nor do suspects.
func (h *sweptHost) isContradictedBy(i *catalog.InstanceView) bool {
	leftBehind := !h.Left.IsZero() && (i.Lease == h.Lease || i.Rev < h.rev)
	return !leftBehind && !i.Suspect && h.ShowsRunning(i.Instance.Node, i.Instance.Owner)
}

// isSupersededBy reports whether an instance shows that a later process has adopted the lease.
func (h *sweptHost) isSupersededBy(i *catalog.InstanceView) bool {
	return i.Lease == h.Lease && i.Instance.Epoch > h.Epoch && i.Instance.Owner == i.Instance.Node
}

// isOutdated reports whether a process other than the record's author runs on the host. The
// argument leased says whether the record's lease exists.
func (h *sweptHost) isOutdated(v *machine.View, registry *catalog.Snapshot, node string, leased bool, now time.Time) bool {
	if leased {
		// A later process that has no instances shows only by renewing the lease.
		ttl := time.Duration(h.lease.TTL) * time.Second
		renewed := !h.Stopped.IsZero() && h.lease.Suspect == 0 && now.Sub(h.read)-ttl > expirySlack
		if renewed || hasInstance(v, registry, node, h.isSupersededBy) {
			return true
		}
	}
	return h.State(leased, false) != hostrecord.Up && hasInstance(v, registry, node, h.isContradictedBy)
}

// graceTime returns how long an outdated record stays. When an agent's lease ends, the sidecars that
// connected through it look alive until their own leases expire.
func (h *sweptHost) graceTime(v *machine.View, instances []*catalog.InstanceView, leased bool) time.Duration {
	grace := outdatedGrace
	if leased || !h.Lost.IsZero() || !h.Left.IsZero() {
		return grace
	}
	for _, i := range instances {
		l, _ := v.Leases.Lookup(i.Lease)
		grace = max(grace, time.Duration(l.TTL)*time.Second+electionSlack)
	}
	return grace
}

// plan adds the changes of the hosts' keys to p. It reports whether a change is waiting for
// outdatedGrace to pass.
func (s *hostRecords) plan(p *plan, v *machine.View, registry *catalog.Snapshot, now time.Time) (waiting bool) {
	s.planInferred(p, v, registry, now)
	s.planServices(p, v)
	var lost, left []agedRecord
	for node, h := range s.records {
		l, leased := v.Leases.Lookup(h.Lease)
		if leased {
			h.lease = l
		}
		state := h.State(leased, false)
		if state != hostrecord.Up {
			h.ended = cmp.Or(h.ended, hostrecord.Time(now))
		}
		if h.isOutdated(v, registry, node, leased, now) {
			h.outdated = cmp.Or(h.outdated, now)
			if h.Inferred {
				p.add(deletes, keyChange{key: hostrecord.HostKey(node), rev: h.rev})
			} else if now.Sub(h.outdated) >= h.graceTime(v, registry.Node(node), leased) {
				s.planRemoval(p, v, node)
			}
			waiting = true
			continue
		}
		h.outdated = time.Time{}
		switch {
		case state == hostrecord.Lost:
			lost = append(lost, agedRecord{node, h.ended})
			if h.Lost.IsZero() && p.hasRoom(hostPuts) {
				s.planStamp(p, v, node, h)
			} else if !h.Lost.IsZero() && !h.marked && p.hasRoom(addressPuts) {
				s.planMark(p, v, node, h)
			}
		case !leased: // until its lease ends, the record explains why the host's instances expire
			left = append(left, agedRecord{node, h.ended})
			if h.Left.IsZero() && p.hasRoom(hostPuts) {
				s.planDeparture(p, v, node, h)
			}
		}
	}
	for _, r := range slices.Concat(overdue(lost, s.limits.lost, now), overdue(left, s.limits.left, now)) {
		s.planRemoval(p, v, r.name)
	}
	var orphans []agedRecord
	for node, since := range s.orphans {
		if hasInstance(v, registry, node, nil) {
			s.orphans[node] = now
		} else {
			orphans = append(orphans, agedRecord{node, since})
		}
	}
	for _, r := range overdue(orphans, s.limits.lost, now) {
		p.add(deletes, changeOf(v, hostrecord.AddressKey(r.name)))
	}
	return waiting
}

func (s *hostRecords) planInferred(p *plan, v *machine.View, registry *catalog.Snapshot, now time.Time) {
	namesHost := func(i *catalog.InstanceView) bool { return !i.Instance.NodeAssumed }
	for node, h := range s.losses {
		c := changeOf(v, hostrecord.HostKey(node))
		if c.rev != 0 || hasInstance(v, registry, node, namesHost) || now.Sub(h.Lost) >= hostrecord.Retention {
			delete(s.losses, node)
			continue
		}
		// The expiry of the remaining instances will note no loss, so this one waits for it.
		if hasInstance(v, registry, node, nil) || !p.hasRoom(hostPuts) {
			continue
		}
		slices.Sort(h.Services)
		h.Services = slices.Compact(h.Services)
		if a, ok := addressOf(v, node); ok {
			h.Addr = a.Addr
		}
		h.Fit()
		c.value = hostrecord.Encode(*h)
		p.add(hostPuts, c)
	}
}

func (s *hostRecords) planStamp(p *plan, v *machine.View, node string, h *sweptHost) {
	r, _ := v.KV.Get([]byte(hostrecord.HostKey(node)))
	contact := cmp.Or(h.Stopped, s.lastContact(h.lease, h.Joined, h.ended))
	if value, err := hostrecord.StampLost(r.Value(), h.ended, notAfter(contact, h.ended)); err == nil {
		p.add(hostPuts, keyChange{key: hostrecord.HostKey(node), rev: h.rev, value: value})
	}
}

// planDeparture does what a draining agent could not do when it stopped: it marks the record as
// left and deletes the address key.
func (s *hostRecords) planDeparture(p *plan, v *machine.View, node string, h *sweptHost) {
	r, _ := v.KV.Get([]byte(hostrecord.HostKey(node)))
	value, err := hostrecord.StampLeft(r.Value(), h.ended)
	if err != nil {
		return
	}
	c := keyChange{key: hostrecord.HostKey(node), rev: h.rev, value: value}
	if a, ok := addressOf(v, node); ok && a.Addr == h.Addr {
		c.with = new(changeOf(v, hostrecord.AddressKey(node)))
	}
	p.add(hostPuts, c)
}

// planMark marks the address key of a lost host. The key has its own transaction, because a quota
// on the registry must not keep the host record from being written.
func (s *hostRecords) planMark(p *plan, v *machine.View, node string, h *sweptHost) {
	a, ok := addressOf(v, node)
	if h.marked = !ok || a.Lost || isExternal(v, node); h.marked {
		return
	}
	a.Lost = true
	c := changeOf(v, hostrecord.AddressKey(node))
	c.value, c.with = hostrecord.Encode(a), &keyChange{key: hostrecord.HostKey(node), rev: h.rev, keep: true}
	p.add(addressPuts, c)
}

// maxAddress is the length of the longest host name.
const maxAddress = 253

// addressOf returns a host's address, and reports whether the host has a valid address key.
func addressOf(v *machine.View, node string) (hostrecord.Address, bool) {
	r, ok := v.KV.Get([]byte(hostrecord.AddressKey(node)))
	if !ok {
		return hostrecord.Address{}, false
	}
	a, err := hostrecord.Decode[hostrecord.Address](r.Value())
	return a, err == nil && len(a.Addr) <= maxAddress
}

// isExternal reports whether a node was registered through Consul's catalog API. Such a node has no
// agent, and stays until it is deregistered.
func isExternal(v *machine.View, node string) bool {
	a, ok := addressOf(v, node)
	return ok && a.Details != nil && a.Details.External
}

// planRemoval deletes a host's record together with its address key.
func (s *hostRecords) planRemoval(p *plan, v *machine.View, node string) {
	c := keyChange{key: hostrecord.HostKey(node), rev: s.records[node].rev}
	if !isExternal(v, node) { // an external node may have taken the name of a host that has left
		c.with = new(changeOf(v, hostrecord.AddressKey(node)))
	}
	p.add(deletes, c)
}
