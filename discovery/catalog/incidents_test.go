package catalog

import (
	"cmp"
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

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node/restore"
	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/internal/registry"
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
	world
	rand          *rand.Rand
	shape, reader string
	story         []string
	agenda        map[int][]func()
	lastEvent     int

	isSmall bool // web is a large part of the cluster
	backup  *machine.View

	mu      sync.Mutex // guards network, which the probes read
	network []simHost

	rev     int64 // the reader's revision
	mirror  *mirror
	catalog *Catalog
	items   []*item // what a reader under FollowUsed has received
	stop    func()
}

var simWeb = ServiceName{registry.DefaultNamespace, "web"}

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
	"restart":      restartApp,
	"move": func(in *incident, h *simHost, _ int) { // the old application keeps running
		h.agentDown = true
		in.after(20, func() {
			in.addHost()
			successor := in.hosts[len(in.hosts)-1]
			in.after(45, func() { restartApp(in, successor, 0) })
		})
	},
	"agents crash": func(_ *incident, h *simHost, _ int) { h.agentDown = true },
	"agents return": func(in *incident, h *simHost, n int) {
		in.after(1+25*min(n, 2), func() { h.agentDown = false })
	},
	"cut off":        func(_ *incident, h *simHost, _ int) { h.cutFromMembers = true },
	"cut off wholly": func(_ *incident, h *simHost, _ int) { h.isolated = true },
}

func restartApp(in *incident, h *simHost, _ int) {
	h.app, h.appSince = crashed, in.now
	in.after(3, func() { h.app = answering })
}

// PlayIncident plays the incident of a seed. It must be called in a synctest bubble.
func PlayIncident(t *testing.T, seed uint64, rules LeaderRules) {
	in := newIncident(seed)
	in.T, in.rules = t, rules
	in.play()
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func newIncident(seed uint64) *incident {
	r := rand.New(rand.NewPCG(seed, 0))
	in := &incident{rand: r, agenda: map[int][]func(){}}
	in.shape = pick(r, "equal", "weighted", "zones", "standby", "failover")
	in.reader = pick(r, "agent or balancer", "follows used", "member", "restarts")
	in.isSmall = pick(r, true, false)
	size := pick(r, 1, 2, 3, 5, 8, 20)
	if seed%50 == 49 {
		size = 200
	}
	moves := seed%10 == 0 // chance alone seldom replaces a service's only instance
	if moves {
		size, in.shape = 1, "equal"
	}
	for range size {
		in.addHost()
	}
	in.story = []string{fmt.Sprintf("seed %d: %d hosts, %s, reader %q", seed, size, in.shape, in.reader)}

	at := 2
	if moves {
		in.after(at, func() { in.happen("move") })
		at += 70 // until the successor has restarted
	}
	names := append(slices.Sorted(maps.Keys(hostEvents)), "agents crash", "move", "election", "quorum lost", "restore")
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
		in.after(40, in.elect)
	case "restore": // to a moment at which all hosts were healthy
		in.member.Replace(in.T, in.backup, restore.Options{})
		in.elect()
		for k, h := range in.hosts {
			h.stored, h.restored, h.drained, h.addressTaken, h.replaced = simRecord{}, true, false, false, false
			if k < in.backup.Leases.Len() {
				h.lease = int64(k + 1)
			}
		}
		in.startReader()
	case "election":
		in.elect()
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
	if k := slices.IndexFunc(in.network, func(h simHost) bool { return h.addr == ip }); k >= 0 {
		h = in.network[k]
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

	in.rev, in.items = 0, nil
	in.deliver()
	in.stop = in.catalog.prober.start(in.Context())
}

func (in *incident) deliver() {
	before := in.rev
	in.rev = in.feed(in.mirror, before)
	if in.rev != before && in.mirror.c != in.catalog {
		in.relay(in.mirror.c.Snapshot())
	}
}

// publishHosts lets the probes see the hosts as they are now.
func (in *incident) publishHosts() {
	in.mu.Lock()
	defer in.mu.Unlock()
	in.network = in.network[:0]
	for _, h := range in.hosts {
		in.network = append(in.network, *h)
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
	in.open(in.isSmall)
	policy := registry.Service{NS: simWeb.NS, Name: simWeb.Name}
	if in.shape == "failover" {
		policy.Failover = []string{"eu"}
	}
	in.put(registry.ServiceKey(policy.NS, policy.Name), policy.Encode(), 0)
	in.advance()
	in.backup = in.member.View()
	in.startReader()
	defer func() { in.stop() }()
	inZone := func(i *InstanceView) bool { return i.Instance.Locality.Zone == "" }

	for len(in.agenda) > 0 || in.calm() < failureDelay+10 {
		for _, do := range in.agenda[in.now] {
			do()
			in.lastEvent = in.now
		}
		delete(in.agenda, in.now)
		in.publishHosts()
		in.advance()
		in.deliver()

		lookUp := func() Site {
			return in.catalog.Snapshot().WithLinksOf("us", in.linked).Route(simWeb.NS, simWeb.Name, inZone).Whole
		}
		lookUp()
		retry.Sleep(in.Context(), time.Second)
		synctest.Wait()
		site := lookUp()
		if fault := cmp.Or(in.judgeKept(site), in.judge(site)); fault != "" {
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

// judgeKept returns what is wrong with the leader's choice of kept instances, or "". It must be called
// every second, and judges only services whose instances are interchangeable.
func (in *incident) judgeKept(site Site) string {
	const takeoverTime = 25 + 2
	if in.noQuorum || (in.shape != "equal" && in.shape != "zones") {
		return ""
	}

	// The leader may doubt a host before it is marked, so there are two counts of the confirmed ones.
	healthy, unmarked, inContact := 0, 0, 0
	for _, h := range in.hosts {
		if r := h.stored; (r.registered || r.kept) && !r.critical && !r.drained {
			healthy++
			if !r.silent && !r.provisional {
				unmarked++
				if h.inContact() {
					inContact++
				}
			}
		}
	}

	for _, h := range in.hosts {
		if h.inContact() || h.restored {
			h.spareFor, h.replaced, h.needed = 0, false, !h.restored
			continue
		}
		r := h.stored
		if i := site.Service.Instance(h.name); h.replaced && i != nil && i.Serving {
			return h.name + " was replaced, but has returned without its agent"
		}
		h.needed = h.needed && !r.critical && !h.drained && !h.addressTaken
		if h.needed && !r.registered && !r.kept {
			return h.name + " is needed, but was not kept"
		}

		h.spareFor++
		if r.registered || 2*inContact < healthy {
			h.spareFor = 0
		}
		h.replaced = h.replaced || h.spareFor > takeoverTime
		if r.silent && (2*unmarked >= healthy || healthy > 20) { // only the last 20 are kept
			h.needed = false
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
