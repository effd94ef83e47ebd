package catalog

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/sdk"
)

// An incident plays random events in a world, and compares a real catalog's answers with the truth.
//
// No reader can tell these apart, so they are not judged:
//   - a hung application and a healthy one, if the agent is silent;
//   - an application that has recovered and one that still fails, if the agent is silent;
//   - a host that is cut off from the members and a dead one, if the reader is a member;
//   - anything from anything else, while there is no quorum;
//   - a host that left after a backup and one that has yet to reconnect after the restore.
type incident struct {
	*testing.T
	world
	rand          *rand.Rand
	shape, reader string
	story         []string
	agenda        map[int][]func()
	lastEvent     int

	mu      sync.Mutex // guards the world, which the probes read
	mirror  *mirror
	catalog *Catalog
	items   []*item // what a reader under FollowUsed has received
	stop    func()
}

var simWeb = ServiceName{discovery.DefaultNamespace, "web"}

// hostEvents holds what can happen to the nth of the chosen hosts.
var hostEvents = map[string]func(in *incident, h *simHost, n int){
	"power off": func(_ *incident, h *simHost, _ int) { h.off = true },
	"SIGTERM":   func(_ *incident, h *simHost, _ int) { h.off, h.stopped = true, true },
	"drain":     func(_ *incident, h *simHost, _ int) { h.drained = true },
	"reboot": func(in *incident, h *simHost, _ int) {
		h.off = true
		in.after(20, func() { h.off, h.agentDown, h.app = h.addressTaken, false, answering })
	},
	"add": func(in *incident, _ *simHost, _ int) { in.addHost() },
	"same name": func(in *incident, h *simHost, _ int) {
		h.off = true
		in.after(leaseTTL+5, func() {
			h.addr = strings.Replace(h.addr, "10.0.", "10.1.", 1)
			h.off, h.agentDown, h.addressTaken, h.isolated, h.cutFromMembers = false, false, false, false, false
			h.app = answering
		})
	},
	"same address": func(_ *incident, h *simHost, _ int) { h.off, h.addressTaken = true, true },
	"crash":        func(in *incident, h *simHost, _ int) { h.app, h.appSince = crashed, in.now },
	"hang":         func(in *incident, h *simHost, _ int) { h.app, h.appSince = hung, in.now },
	"restart": func(in *incident, h *simHost, _ int) {
		h.app, h.appSince = crashed, in.now
		in.after(3, func() { h.app = answering })
	},
	"agents crash": func(_ *incident, h *simHost, _ int) { h.agentDown = true },
	"agents return": func(in *incident, h *simHost, n int) {
		in.after(1+25*min(n, 2), func() { h.agentDown = false })
	},
	"cut off":        func(_ *incident, h *simHost, _ int) { h.cutFromMembers = true },
	"cut off wholly": func(_ *incident, h *simHost, _ int) { h.isolated = true },
}

func TestGeneratedIncidents(t *testing.T) {
	for seed := range uint64(incidentCount) {
		synctest.Test(t, func(t *testing.T) { newIncident(t, seed).play() })
	}
}

const incidentCount = 2000

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func newIncident(t *testing.T, seed uint64) *incident {
	r := rand.New(rand.NewPCG(seed, 0))
	in := &incident{T: t, rand: r, agenda: map[int][]func(){}}
	in.shape = pick(r, "equal", "weighted", "zones", "standby", "failover")
	in.reader = pick(r, "agent or balancer", "follows used", "member", "restarts")
	in.otherInstances = pick(r, 0, 1000)
	size := pick(r, 1, 2, 3, 5, 8, 20)
	if seed%50 == 0 {
		size = 200
	}
	for range size {
		in.addHost()
	}
	in.story = []string{fmt.Sprintf("seed %d: %d hosts, %s, reader %q", seed, size, in.shape, in.reader)}

	at := 2
	names := append(slices.Sorted(maps.Keys(hostEvents)), "agents crash", "quorum lost", "restore")
	for range 1 + r.IntN(3) {
		name := pick(r, names...)
		in.after(at, func() { in.happen(name) })
		at += 1 + r.IntN(60)
	}
	if in.reader == "restarts" {
		in.after(2+r.IntN(at), in.startReader)
	}
	return in
}

func (in *incident) addHost() {
	n := len(in.hosts)
	h := &simHost{name: fmt.Sprint("h", n), addr: fmt.Sprintf("10.0.%d.%d", n/250, 1+n%250), weight: 100, priority: 10}
	h.skew = in.rand.IntN(4)
	switch {
	case in.shape == "weighted":
		h.weight = pick[uint32](in.rand, 5, 100, 400)
	case in.shape == "zones" && n%2 == 1:
		h.zone = "other"
	case in.shape == "standby" && n%2 == 1:
		h.priority = 20
	}
	in.hosts = append(in.hosts, h)
}

func (in *incident) after(seconds int, do func()) {
	in.agenda[in.now+seconds] = append(in.agenda[in.now+seconds], do)
}

func (in *incident) happen(name string) {
	var chosen []int
	switch name {
	case "quorum lost":
		in.noQuorum = true
		in.after(40, func() { in.noQuorum = false })
	case "restore": // to a moment at which all hosts were healthy
		for _, h := range in.hosts {
			h.stored, h.heard, h.restored, h.drained = simRecord{addr: h.addr, registered: true}, in.now, true, false
		}
	default:
		chosen = in.rand.Perm(len(in.hosts))[:1+in.rand.IntN(len(in.hosts))]
		for n, k := range chosen {
			hostEvents[name](in, in.hosts[k], n)
		}
	}
	in.story = append(in.story, fmt.Sprintf("%d s: %s %v", in.now, name, chosen))
}

func (in *incident) dial(ctx context.Context, addr string) reach {
	in.mu.Lock()
	ip := strings.TrimSuffix(addr, ":80")
	h := simHost{off: true}
	if k := slices.IndexFunc(in.hosts, func(h *simHost) bool { return h.addr == ip }); k >= 0 {
		h = *in.hosts[k]
	}
	in.mu.Unlock()

	switch {
	case h.addressTaken:
	case h.off, h.isolated, in.isHiddenFromReader(&h):
		retry.Sleep(ctx, probeTimeout)
		return unreachable
	case h.app == crashed:
		return unreachable
	}
	return accepted
}

func (in *incident) isHiddenFromReader(h *simHost) bool {
	return in.reader == "member" && h.cutFromMembers
}

// startReader replaces the reader with one that knows nothing but the stored keys.
func (in *incident) startReader() {
	if in.stop != nil {
		in.stop()
	}
	in.catalog = newCatalog(Config{Probe: ProbeAll})
	in.catalog.prober = newProber(in.catalog, in.dial)
	in.mirror = newMirror(in.catalog)
	switch in.reader {
	case "member":
		in.catalog.cfg.Probe = ProbeHosts
	case "follows used":
		in.mirror = newMirror(newCatalog(Config{}))
	}

	policy := discovery.Service{NS: simWeb.NS, Name: simWeb.Name, BestPriorityOnly: in.shape == "standby"}
	if in.shape == "failover" {
		policy.Failover = []string{"eu"}
	}
	stored := sdk.KV{Key: discovery.ServiceKey(policy.NS, policy.Name), Value: policy.Encode()}
	in.deliver(true, append(in.listing(), sdk.Event{Type: sdk.Put, KV: stored}))
	in.stop = in.catalog.prober.start(in.Context())
}

func (in *incident) deliver(resync bool, events []sdk.Event) {
	in.mirror.Begin(resync)
	for _, ev := range events {
		in.mirror.Apply(ev)
	}
	in.mirror.Commit(in.rev)
	if in.mirror.c != in.catalog {
		in.relay(in.mirror.c.Snapshot())
	}
}

// relay passes the service from a member's snapshot to the reader, in the records of a topic.
func (in *incident) relay(s *Snapshot) {
	v, key := s.Service(simWeb.NS, simWeb.Name), follow.Key{Kind: follow.Policy, NS: simWeb.NS, Svc: simWeb.Name}
	update := follow.Update{Mode: follow.Complete, Records: []follow.Record{{Key: key, Value: v.Policy.Encode()}}}
	for _, i := range v.Instances {
		update.Records = append(update.Records, *i.Record())
	}
	for _, r := range s.Kept(simWeb) {
		key.Kind, key.ID = follow.Kept, r.Instance.ID
		update.Records = append(update.Records, follow.Record{Key: key, Value: r.Encode()})
	}

	old, items := in.catalog.Snapshot(), applyUpdate(in.items, &update)
	b := newBuilder(old)
	for was, is := range pairItems(in.items, items) {
		b.feedService(new(ServiceTopic(simWeb.NS, simWeb.Name)), was, is, in.rev)
	}
	in.items = items
	in.catalog.publish(Change{Old: old, New: b.publish(in.rev, time.Now()), Services: b.changedServices()})
}

func (in *incident) play() {
	in.advance()
	in.startReader()
	defer func() { in.stop() }()
	eu := NewSnapshot(1, discovery.Instance{NS: simWeb.NS, Svc: simWeb.Name, ID: "far"})
	linked := &Snapshot{links: &linkSet{[]Link{{Name: "eu", Heard: time.Now(), snap: eu}}}}
	inZone := func(i *InstanceView) bool { return i.Instance.Locality.Zone == "" }

	for len(in.agenda) > 0 || in.calm() < failureDelay+10 {
		in.mu.Lock()
		for _, do := range in.agenda[in.now] {
			do()
			in.lastEvent = in.now
		}
		delete(in.agenda, in.now)
		events := in.advance()
		in.mu.Unlock()
		if len(events) > 0 {
			in.deliver(false, events)
		}

		lookUp := func() Site {
			return in.catalog.Snapshot().WithLinksOf("us", linked).Route(simWeb.NS, simWeb.Name, inZone).Whole
		}
		lookUp()
		retry.Sleep(in.Context(), time.Second)
		synctest.Wait()
		if fault := in.judge(lookUp()); fault != "" {
			in.Fatalf("%s\n%d s: %s", strings.Join(in.story, "\n"), in.now, fault)
		}
	}
}

// calm returns the time since the last event, less what the limit on probes adds in a large service.
func (in *incident) calm() int { return in.now - in.lastEvent - len(in.hosts)/probesPerSecond }

// judge returns what is wrong with an answer, or "".
func (in *incident) judge(site Site) string {
	const detectionTime = 18 // an overdue renewal, a timeout, or the next probe of a suspect
	if in.noQuorum || in.calm() < detectionTime {
		return ""
	}

	// The weights of the instances that are known to be alive, and of those in the answer, by priority.
	live, served := map[uint32]uint32{}, map[uint32]uint32{}
	var listed []*simHost
	anyConfirmed := false
	for _, h := range in.hosts {
		if h.zone != "" {
			continue
		}
		known := (h.stored.registered || h.stored.kept) && !h.stored.critical && !in.isHiddenFromReader(h)
		if known && h.answers() && !h.drained {
			live[h.priority] += h.weight
			anyConfirmed = anyConfirmed || h.inContact()
		}
		if i := site.Service.Instance(h.name); i != nil && i.Serving {
			served[h.priority] += h.weight
			listed = append(listed, h)
		}
	}

	switch {
	case site.DC != "" && anyConfirmed:
		return "the service has failed over although a local instance is confirmed"
	case site.DC == "" && len(listed) == 0 && (len(live) > 0 || in.shape == "failover"):
		return "the service is alive, but the answer is empty"
	case len(served) > 1:
		return "the standby gets traffic beside the primary"
	}
	for _, h := range listed {
		if h.stored.drained {
			return h.name + " is drained"
		}
		if live[h.priority] > 2*served[h.priority] {
			return h.name + " gets over twice its share"
		}
		if !h.answers() && !in.isExcused(h, live) {
			return h.name + " is dead"
		}
	}
	return ""
}

// isExcused reports whether a dead instance may be in an answer.
func (in *incident) isExcused(h *simHost, live map[uint32]uint32) bool {
	hangs := h.app == hung && !h.off && !h.isolated
	if (len(live) == 0 && in.shape != "failover") || (hangs && !h.inContact()) {
		return true
	}
	// Only an expired lease or a failed check removes an instance that accepts connections, or moves the
	// traffic to another priority or data centre.
	hasPeer := slices.ContainsFunc(in.hosts, func(peer *simHost) bool {
		return peer.priority == h.priority && peer.answers() && !peer.drained && !peer.stored.expired
	})
	awaitsStandby := live[h.priority] == 0 || (in.shape == "standby" && h.stored.provisional && !hasPeer)
	return in.calm() <= failureDelay && (hangs || h.addressTaken || awaitsStandby)
}
