package sweep

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

const (
	// keepAhead is how long before a lease expires its instances are copied, so that readers see no gap.
	keepAhead = 4 * roundEvery
	// Only the last maxKeptPerService instances of a service are kept, and maxKept in all. The suspect
	// time of their leases covers larger losses.
	maxKeptPerService = 20
	maxKept           = 1000
	// returnTime is how long a host that has returned gets to run its checks.
	returnTime = 3 * time.Second
	// While minUnheard hosts have not been heard since a restore, they may be unable to reach the cluster.
	minUnheard = 3
)

// A keeper maintains the records of package kept during one round.
type keeper struct {
	*state
	*evidence
	addresses *addressOwners
	takeovers *takeovers
	unheard   int // the hosts that were up in the backup, and have not been heard since the restore
}

// isExpiring reports whether a lease is about to expire for the first time.
func (late renewals) isExpiring(id int64) bool {
	r, ok := late[id]
	return ok && !r.Suspect && r.Remaining <= min(keepAhead, r.TTL/2)
}

func (late renewals) anyExpiring() bool {
	for id := range late {
		if late.isExpiring(id) {
			return true
		}
	}
	return false
}

// planKept returns the changes of the records of kept instances.
func (s *state) planKept(e *evidence, owners *addressOwners, stranded []registry.Ref) *plan {
	k := keeper{state: s, evidence: e, addresses: owners, takeovers: newTakeovers(e, &s.hosts, s.spareKept)}
	p := &plan{}
	k.plan(p, stranded)
	s.spareKept = k.takeovers.after
	return p
}

// plan adds the changes of the records to p.
func (k *keeper) plan(p *plan, stranded []registry.Ref) {
	history := k.view.History.String()
	for _, h := range k.hosts.records {
		wasUp := h.Left.IsZero() && (h.ended.IsZero() || k.now.Sub(h.ended) < k.hosts.suspectTime)
		if wasUp && predatesRestore(history, &h.Host) {
			k.unheard++
		}
	}

	room := maxKept
	for stored := range recordsBelow(k.view, keyspace.Kept) {
		room--
		// The registry omits a record that cannot be decoded, which may be from a later release.
		ref, _ := kept.ParseKey(string(stored.Key()))
		for _, r := range k.registry.Kept(catalog.ServiceName{NS: ref.NS, Name: ref.Svc}) {
			switch change := (keyChange{key: kept.Key(ref), rev: stored.ModRevision()}); {
			case r.Instance.ID != ref.ID:
			case k.withdrawn[ref] > stored.CreateRevision(), !k.mayKeep(r):
				p.add(deletes, change)
			default:
				if next := *r; k.takeovers.displace(&next, k.suspectedAt(r), allPeers) {
					change.value = next.Encode()
					p.add(keptPuts, change)
				}
			}
		}
	}

	for _, i := range k.expiringInstances(stranded) {
		h, change := k.hosts.records[i.Instance.Node], changeOf(k.view, kept.Key(i.Instance.Ref()))
		if room <= 0 || h == nil || change.rev != 0 || !k.isAmongLast(i) {
			continue
		}
		instance := changeOf(k.view, i.Instance.Ref().InstanceKey())
		instance.keep = true
		if r := k.newKept(k.view, h, i, k.now.Add(k.late[i.Lease].Remaining)); k.mayKeep(r) {
			change.value, change.with = r.Encode(), &instance
			p.add(keptPuts, change)
			room--
		}
	}
}

// expiringInstances returns the agents' own instances that are about to expire, and the stranded ones.
func (k *keeper) expiringInstances(stranded []registry.Ref) (found []*catalog.InstanceView) {
	for node, h := range k.hosts.records {
		if !k.late.isExpiring(h.Lease) {
			continue
		}
		for _, i := range k.registry.Node(node) {
			if i.Lease == h.Lease {
				found = append(found, i)
			}
		}
	}
	for _, ref := range stranded {
		if i := k.registry.Instance(ref.NS, ref.Svc, ref.ID); i != nil && !i.Instance.Worker {
			found = append(found, i)
		}
	}
	return found
}

// isAmongLast reports whether i is healthy, and its service has few other healthy instances that stay.
func (k *keeper) isAmongLast(i *catalog.InstanceView) bool {
	staying := 0
	for _, other := range k.registry.Service(i.Instance.NS, i.Instance.Svc).Instances {
		if other.Status.Serving() && !k.late.isExpiring(other.Lease) {
			staying++
		}
		if staying == maxKeptPerService {
			return false
		}
	}
	return i.Status.Serving()
}

// newKept returns the record for an instance whose lease expires at the given time.
func (s *state) newKept(v *machine.View, h *sweptHost, i *catalog.InstanceView, expiry time.Time) *kept.Record {
	r := &kept.Record{
		Instance: i.Instance, Health: i.Health, Lease: i.Lease, Rev: changeOf(v, i.Instance.Ref().InstanceKey()).rev,
		Heard: lastHeard(v, i.Lease, expiry.UTC()), Until: expiry.UTC().Add(s.hosts.suspectTime),
		HostAddr: h.Addr, History: v.History.String(), Relayed: i.Lease != h.Lease,
		Granted: isGranted(v, &i.Instance),
	}
	if i.Override != nil {
		r.Weight = i.Override.Weight
	}
	return r
}

// mayKeep reports whether readers may send traffic to the instance of r if it accepts connections.
func (k *keeper) mayKeep(r *kept.Record) bool {
	in := &r.Instance
	h := k.hosts.records[in.Node]
	switch {
	case k.hosts.suspectTime <= 0, !k.now.Before(r.Until), r.History != k.view.History.String():
		return false
	case h == nil, h.Draining: // the host was forgotten, or is leaving
		return false
	case !h.Left.IsZero() && !r.Relayed: // an agent without services of its own leaves whenever it stops
		return false
	case h.ExpireWithLease: // an unrelated program may accept connections at the address
		return false
	case r.Relayed && k.couldReconnect(h, r):
		return false
	case !r.Relayed && h.Lease != r.Lease && k.now.Sub(h.read) >= returnTime:
		return false
	case k.isRevoked(r), k.isDrained(in), k.addresses.isTaken(in, r.Heard):
		return false
	case predatesRestore(r.History, &h.Host) && (k.unheard < minUnheard || k.hasConfirmedPeer(in)):
		return false // it may have left after the backup was made
	case k.takeovers.isReplaced(in, labelsOf(in), k.suspectedAt(r), allPeers), k.takeovers.byDataCentre(in):
		return false
	}

	stored, registered := k.view.KV.Get([]byte(in.Ref().InstanceKey()))
	absent := !registered || !hasStarted(stored)
	switch l, leased := k.view.Leases.Lookup(r.Lease); {
	case leased && r.HasLeftLookups() && absent: // see findReplaced
		return l.Suspect != 0 || !h.Stopped.IsZero() || k.now.Sub(h.read) < returnTime
	case leased:
		return registered && stored.Lease() == r.Lease && k.late.isExpiring(r.Lease)
	}
	return absent
}

// suspectedAt returns when the instance of r became suspect, or else when its lease expires.
func (k *keeper) suspectedAt(r *kept.Record) time.Time {
	marked, _ := k.createdAt(suspectKey(r.Lease))
	return cmp.Or(marked, r.Until.Add(-k.hosts.suspectTime))
}

// isRevoked reports whether the host's identity was revoked or replaced after it wrote the instance,
// or may no longer register the service. A program with its own credentials never needed that right.
func (k *keeper) isRevoked(r *kept.Record) bool {
	id := k.view.Auth.Identity(enroll.User(enroll.Agent, r.Instance.Node))
	if id == nil {
		return false
	}
	write, _ := k.writeAt(r.Rev)
	neededRight := r.Granted || k.view.Auth.IsHostLease(r.Lease) || k.view.Auth.IsLocalUser(write.User)
	return id.Cutoff >= r.Rev || (neededRight && !isGranted(k.view, &r.Instance))
}

// isGranted reports whether the host of an instance is enrolled, and may register its service.
func isGranted(v *machine.View, in *registry.Instance) bool {
	id := v.Auth.Identity(enroll.User(enroll.Agent, in.Node))
	return id != nil && enroll.AllowsService(v.Auth.Resolve(id.Rights).Services, in.NS+"/"+in.Svc)
}

func (k *keeper) isDrained(in *registry.Instance) bool {
	return isDrain(k.view, in.Ref().OverrideKey()) || isDrain(k.view, registry.NodeOverrideKey(in.Node))
}

// isDrain reports whether key holds an override that stops traffic.
func isDrain(v *machine.View, key string) bool {
	r, ok := v.KV.Get([]byte(key))
	if !ok {
		return false
	}
	o, _ := registry.DecodeOverride(registry.Ref{}, r.Value()) // on error, o stops traffic
	return o.Admin != ""
}

func (k *keeper) hasConfirmedPeer(in *registry.Instance) bool {
	service := k.registry.Service(in.NS, in.Svc)
	return service != nil && slices.ContainsFunc(service.Instances, k.confirms)
}

// predatesRestore reports whether a host has not been heard since the cluster was restored, given the
// current history ID.
func predatesRestore(history string, h *hostrecord.Host) bool {
	return h.History != "" && h.History != history
}

// IsUnheardSinceRestore reports whether a host holds a lease only because a restored backup says so.
func IsUnheardSinceRestore(v *machine.View, node string, lease int64) bool {
	h, ok := hostAt(v, node, v.KV.Rev())
	return ok && h.Lease == lease && predatesRestore(v.History.String(), &h)
}

// MustExpire reports whether a host's expired lease gets no suspect time, even if many expire at once.
func MustExpire(v *machine.View, node string, lease int64) bool {
	h, _ := hostAt(v, node, v.KV.Rev())
	return (h.ExpireWithLease && h.Lease == lease) || IsUnheardSinceRestore(v, node, lease)
}
