package catalog

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/keyspace/suspicion"
	"github.com/musterhq/muster/internal/registry/kept"
	"github.com/musterhq/muster/sdk"
)

// This file models the hosts of the service web, and what their agents and the members store about
// them. Times are whole seconds, and each delay is the longest that the defaults allow.
const (
	crashDelay   = 2
	silenceDelay = 6
	overdueDelay = 15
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

	stored, published simRecord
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

// A world holds the hosts and the state of the cluster.
type world struct {
	hosts []*simHost
	now   int
	// otherInstances is the number of instances of other services, which decides about suspect time.
	otherInstances int
	noQuorum       bool
	rev            int64
}

// advance lets a second pass, and returns the changes of the registry.
func (w *world) advance() (events []sdk.Event) {
	w.now++
	silent, confirmed := 0, 0
	for _, h := range w.hosts {
		if w.noQuorum || h.inContact() {
			h.heard = w.now
		}
		if h.stored.silent {
			silent++
		} else if h.stored.registered && !h.stored.critical && !h.stored.drained {
			confirmed++
		}
	}
	if w.noQuorum {
		return nil
	}

	w.rev++
	many := silent >= 3 && silent*100 > 15*(len(w.hosts)+w.otherInstances)
	for k, h := range w.hosts {
		if h.inContact() {
			w.report(h)
		} else {
			w.miss(h, many, confirmed)
		}
		if h.stored != h.published {
			h.published = h.stored
			events = append(events, w.eventsOf(k)...)
		}
	}
	return events
}

// report does the work of a host's agent.
func (w *world) report(h *simHost) {
	failedFor := w.now - h.appSince
	noticed := (h.app == crashed && failedFor >= crashDelay) || (h.app == hung && failedFor >= timeoutDelay)
	failed := h.app != answering && (failedFor >= failureDelay || (h.stored.critical && !h.stored.provisional))
	h.restored = false
	h.stored = simRecord{
		addr: h.addr, registered: true, drained: h.drained,
		critical: failed || (noticed && h.app == crashed), provisional: noticed && !failed,
	}
}

// miss does the members' work for a silent host.
func (w *world) miss(h *simHost, many bool, confirmed int) {
	r, silence := &h.stored, w.now-h.heard+h.skew
	r.drained = h.drained && !h.restored
	r.silent = r.silent || silence >= overdueDelay || (silence >= silenceDelay && !h.stopped && !h.restored)
	if r.registered && !r.expired && silence >= leaseTTL {
		r.expired, r.registered = true, many && !h.restored
		r.kept = !r.registered && !r.critical && confirmed < 20
	}

	if r.expired && h.addressTaken {
		r.registered, r.kept = false, false
	}
	if r.drained || (h.restored && confirmed > 0) {
		r.kept = false
	}
}

// eventsOf returns the events that bring the keys of host k up to date.
func (w *world) eventsOf(k int) (events []sdk.Event) {
	h, lease := w.hosts[k], int64(k+1)
	r := h.stored
	in := discovery.Instance{
		NS: discovery.DefaultNamespace, Svc: "web", ID: h.name, Node: h.name, Owner: h.name,
		Weight: h.weight, Priority: h.priority, Locality: discovery.Locality{Zone: h.zone},
		Endpoints: []discovery.Endpoint{{Addr: r.addr, Port: 80, Proto: "tcp"}},
	}
	health := discovery.Health{Status: discovery.StatusPassing}
	if r.critical {
		health.Status = discovery.StatusCritical
	}
	if r.provisional {
		health.Provisional = []string{"http"}
	}

	set := func(key string, exists bool, encode func() []byte) {
		ev := sdk.Event{Type: sdk.Delete, KV: sdk.KV{Key: key, ModRevision: w.rev}}
		if exists {
			ev.Type, ev.KV.Value, ev.KV.Lease = sdk.Put, encode(), lease
		}
		events = append(events, ev)
	}
	address := func() []byte { return hostrecord.Encode(hostrecord.Address{Addr: r.addr}) }
	set(hostrecord.AddressKey(h.name), r.addr != "", address)
	set(in.Ref().InstanceKey(), r.registered, in.Encode)
	set(in.Ref().HealthKey(), r.registered, health.Encode)
	set(discovery.NodeOverrideKey(h.name), r.drained, (&discovery.Override{Admin: discovery.AdminDrain}).Encode)
	set(fmt.Sprintf("%s%016x", discovery.SuspectMark, lease), r.silent, suspicion.Mark{Early: !r.expired}.Encode)
	set(kept.Key(in.Ref()), r.kept, (&kept.Record{Instance: in, Lease: lease, HostAddr: r.addr}).Encode)
	return events
}

// listing returns all keys of the hosts.
func (w *world) listing() (events []sdk.Event) {
	for k := range w.hosts {
		events = append(events, w.eventsOf(k)...)
	}
	return slices.DeleteFunc(events, func(ev sdk.Event) bool { return ev.Type == sdk.Delete })
}
