package catalog

import (
	"fmt"
	"strings"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/lease"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/kept"
)

// This file models the hosts of the service web, their agents, and a member's watch on their
// connections. Times are whole seconds, and each delay is the longest that the defaults allow.
const (
	crashDelay   = 2
	silenceDelay = 6
	timeoutDelay = 15
	leaseTTL     = 30
	failureDelay = 35
)

type appState int

const (
	answering appState = iota
	crashed
	hung
)

// A simHost is a machine, as it really is.
type simHost struct {
	name, addr, zone string
	weight, priority uint32

	off, agentDown, drained  bool
	cutFromMembers, isolated bool
	stopped                  bool // the agent has said goodbye
	addressTaken             bool // another service listens at its address
	app                      appState
	appSince, heard          int
	skew                     int // by how much its silence is noticed earlier
	restored                 bool

	lease, markLease int64 // the agent's lease, and that of its early mark
	renewed          int
	stored           simRecord

	spareFor int  // for how long the confirmed instances have sufficed without this one
	needed   bool // they have never sufficed since it became suspect
	replaced bool // it must get no traffic until its agent returns
}

func (h *simHost) inContact() bool { return !h.off && !h.agentDown && !h.cutFromMembers && !h.isolated }

func (h *simHost) answers() bool { return !h.off && !h.isolated && h.app == answering }

// A simRecord is what the registry holds about a host's instance.
type simRecord struct {
	addr                     string
	registered, kept         bool
	silent, expired, drained bool
	critical, provisional    bool
}

// A world holds the hosts and the cluster.
type world struct {
	simCluster
	hosts    []*simHost
	now      int
	noQuorum bool
}

func (h *simHost) ref() registry.Ref {
	return registry.Ref{NS: simWeb.NS, Svc: simWeb.Name, ID: h.name}
}

func (h *simHost) markKey() string { return fmt.Sprintf("%s%016x", registry.SuspectMark, h.lease) }

// advance does one second's work of the agents and the cluster.
func (w *world) advance() {
	w.now++
	if w.noQuorum { // no lease expires
		w.member.View().Leases.Each(func(l lease.Lease) bool {
			if l.Suspect == 0 {
				w.renew(l.ID)
			}
			return true
		})
		return
	}

	for _, h := range w.hosts {
		if h.drained {
			w.put(registry.NodeOverrideKey(h.name), (&registry.Override{Admin: registry.AdminDrain}).Encode(), 0)
		}
		if h.inContact() {
			w.report(h)
		} else {
			w.miss(h)
		}
	}
	w.round(w.Context(), time.Now())

	for _, h := range w.hosts {
		r := &h.stored
		l, leased := w.member.View().Leases.Lookup(h.lease)
		r.registered, r.kept = w.has(h.ref().InstanceKey()), w.has(kept.Key(h.ref()))
		r.silent, r.expired, r.drained = !leased || w.has(h.markKey()), !leased || l.Suspect != 0, h.drained
	}
}

// report does the work of a host's agent.
func (w *world) report(h *simHost) {
	returns := h.lease == 0 || h.heard < w.now-1 || h.restored
	if returns || w.now-h.renewed >= leaseTTL/3 {
		if !w.renew(h.lease) {
			h.lease = w.grant(leaseTTL)
		}
		h.renewed = w.now
	}
	if _, marked := w.member.View().Leases.Lookup(h.markLease); marked {
		w.propose(machine.LeaseRevoke, &pb.LeaseRevokeRequest{ID: h.markLease})
	}
	h.heard, h.restored = w.now, false

	failedFor := w.now - h.appSince
	noticed := (h.app == crashed && failedFor >= crashDelay) || (h.app == hung && failedFor >= timeoutDelay)
	failed := h.app != answering && (failedFor >= failureDelay || (h.stored.critical && !h.stored.provisional))
	before := h.stored
	h.stored.addr = h.addr
	h.stored.critical, h.stored.provisional = failed || (noticed && h.app == crashed), noticed && !failed
	if returns || h.stored != before {
		w.register(h)
	}
}

func (w *world) register(h *simHost) {
	in := registry.Instance{
		NS: simWeb.NS, Svc: simWeb.Name, ID: h.name, Node: h.name, Owner: h.name,
		Weight: h.weight, Priority: h.priority, Locality: registry.Locality{Zone: h.zone},
		Endpoints: []registry.Endpoint{{Addr: h.addr, Port: 80, Proto: "tcp"}},
	}
	health := registry.Health{Status: registry.StatusPassing}
	if h.stored.critical {
		health.Status = registry.StatusCritical
	}
	if h.stored.provisional {
		health.Provisional = []string{"http"}
	}

	w.recordHost(h.name, h.addr, h.lease)
	w.put(in.Ref().InstanceKey(), in.Encode(), h.lease)
	w.put(in.Ref().HealthKey(), health.Encode(), h.lease)
}

func (w *world) recordHost(name, addr string, id int64) {
	record := hostrecord.Host{Addr: addr, Lease: id, EarlyDetection: true, History: w.member.View().History.String()}
	w.put(hostrecord.HostKey(name), hostrecord.Encode(record), 0)
	w.put(hostrecord.AddressKey(name), hostrecord.Encode(hostrecord.Address{Addr: addr}), 0)
}

// miss marks a host whose connection has gone silent, and records the new owner of its address.
func (w *world) miss(h *simHost) {
	silence := w.now - h.heard
	if silence+h.skew >= silenceDelay && h.stored.registered && !h.stopped && !h.restored && !h.stored.silent {
		mark := suspicion.Mark{Early: true, Heard: time.Now().Add(-time.Duration(silence) * time.Second)}
		h.markLease = w.grant(leaseTTL + 5)
		w.put(h.markKey(), mark.Encode(), h.markLease)
	}
	if owner := "owner-" + strings.ReplaceAll(h.addr, ".", "-"); h.addressTaken && !w.has(hostrecord.HostKey(owner)) {
		id := w.grant(3600)
		w.renew(id)
		w.recordHost(owner, h.addr, id)
	}
}
