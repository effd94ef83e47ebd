package sweep

import (
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/registry"
)

// peers sums up the instances that a lookup finds, as seen from one priority. It follows the
// readers' rule in package catalog, and assumes that every suspect accepts connections.
type peers struct {
	confirmed, suspects tally // at this priority
	onTime              bool  // a lease at this or a better priority has not expired
	// hasPrimary and hasStandby are set if a better or a worse priority has a confirmed instance.
	hasPrimary, hasStandby bool
	changed                int64 // the last revision that changed a confirmed instance
	// instances holds the confirmed instances of all priorities.
	instances []*registry.Instance
}

func (p *peers) standbyServes() bool { return p.hasStandby && !p.onTime }

// A tally counts instances and their weights.
type tally struct{ count, weight uint64 }

func (t *tally) add(i *catalog.InstanceView) {
	var probed *registry.Endpoint
	isTCP := func(e registry.Endpoint) bool { return e.Proto == registry.DefaultProto }
	if k := slices.IndexFunc(i.Instance.Endpoints, isTCP); k >= 0 {
		probed = &i.Instance.Endpoints[k]
	}
	t.count++
	t.weight += uint64(i.Weight(probed))
}

func (t tally) exceeds(other tally) bool {
	return other.count == 0 || t.count > other.count || t.weight > other.weight
}

// A label is a tag, a zone or a port name by which a lookup can select instances.
type label struct{ tag, zone, port string }

func labelsOf(in *registry.Instance) (labels []label) {
	for _, tag := range in.Tags {
		labels = append(labels, label{tag: tag})
	}
	if zone := in.Locality.Zone; zone != "" {
		labels = append(labels, label{zone: zone})
	}
	for _, e := range in.Endpoints {
		if e.Name != "" {
			labels = append(labels, label{port: e.Name})
		}
	}
	return labels
}

func keyOf(labels []label) string { return fmt.Sprintf("%q", labels) }

func hasLabels(in *registry.Instance, labels []label) bool {
	return !slices.ContainsFunc(labels, func(l label) bool {
		if l.zone != "" {
			return in.Locality.Zone != l.zone
		}
		if l.port == "" {
			return !slices.Contains(in.Tags, l.tag)
		}
		return !slices.ContainsFunc(in.Endpoints, func(e registry.Endpoint) bool { return e.Name == l.port })
	})
}

// A peerQuery holds the arguments of peersOf. Most instances of a service share one.
type peerQuery struct {
	service  *catalog.ServiceView
	priority uint32
	labels   string
	scope    peerScope
}

// A peerScope says which confirmed instances can replace a silent one.
type peerScope int

const (
	allPeers peerScope = iota
	// newPeers were registered after the silence began. If many leases expire together, the network is
	// probably at fault, and the survivors have replaced nobody.
	newPeers
	// steadyPeers also includes the survivors, for agents that were shut down together. It excludes
	// those that have returned from the same shutdown.
	steadyPeers
)

func (t *takeovers) isInScope(i *catalog.InstanceView, scope peerScope, firstSilence time.Time) bool {
	if at, _ := t.createdAt(i.Instance.Ref().InstanceKey()); scope == allPeers || at.After(firstSilence) {
		return true
	}
	h := t.hosts.records[i.Instance.Node]
	return scope == steadyPeers && (h == nil || !h.Started.After(firstSilence))
}

// peersOf sums up the instances of a service that have the labels.
func (t *takeovers) peersOf(service *catalog.ServiceView, priority uint32, labels []label, scope peerScope) *peers {
	query := peerQuery{service, priority, keyOf(labels), scope}
	if p := t.known[query]; p != nil {
		return p
	}
	p := &peers{}
	t.known[query] = p

	var found []*catalog.InstanceView
	firstSilence := t.now
	for _, i := range service.Instances {
		if !hasLabels(&i.Instance, labels) {
			continue
		}
		found = append(found, i)
		if l, _ := t.view.Leases.Lookup(i.Lease); l.Suspect != 0 {
			firstSilence = notAfter(firstSilence, lastHeard(t.view, l.ID, t.expiryOf(l)))
		} else if i.Instance.PriorityOrDefault() <= priority {
			p.onTime = p.onTime || i.Status.Serving() || i.Health.FailsProvisionally()
		}
	}

	for _, i := range found {
		if !t.confirms(i) {
			p.addSuspect(i, priority)
		} else if t.isInScope(i, scope, firstSilence) {
			p.addConfirmed(i, priority)
		}
	}
	for _, r := range t.registry.Kept(catalog.ServiceName{NS: service.NS, Name: service.Name}) {
		if hasLeft(r, labels) {
			continue
		}
		if i := service.Instance(r.Instance.ID); hasLabels(&r.Instance, labels) && (i == nil || !i.Status.Serving()) {
			p.addSuspect(&catalog.InstanceView{
				Instance: r.Instance, Health: r.Health, Status: registry.StatusSuspect,
				Override: &registry.Override{Weight: r.Weight},
			}, priority)
		}
	}
	return p
}

// expiryOf returns when a lease that is in its suspect time expired.
func (t *takeovers) expiryOf(l lease.Lease) time.Time {
	return time.Unix(l.Suspect, 0).Add(-t.hosts.suspectTime)
}

func (p *peers) addSuspect(i *catalog.InstanceView, priority uint32) {
	if i.Status.Serving() && i.Instance.PriorityOrDefault() == priority {
		p.suspects.add(i)
	}
}

func (p *peers) addConfirmed(i *catalog.InstanceView, priority uint32) {
	p.changed, p.instances = max(p.changed, i.Rev), append(p.instances, &i.Instance)
	switch own := i.Instance.PriorityOrDefault(); {
	case own < priority:
		p.hasPrimary = true
	case own > priority:
		p.hasStandby = true
	default:
		p.confirmed.add(i)
	}
}
