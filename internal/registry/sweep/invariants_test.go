package sweep

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/problem"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

// twins lists services that share one history. The index of each is its minimum.
var twins = []string{"min0", "min1", "min2"}

// A modelHost is what the generator knows about a host and its instance of each twin.
type modelHost struct {
	name    string
	lease   int64  // 0 while the host is off
	state   string // "passing", "failing", "hanging", or "" without an instance
	started int    // the step that registered the instance
	drained bool
	// lost is the step in which the host lost power with an instance. It is 0 once the host has
	// returned or was replaced.
	lost int
}

func (h *modelHost) isHealthy() bool { return h.state == "passing" && !h.drained }

func (h *modelHost) hasFailed() bool { return !h.drained && (h.state == "failing" || h.lost > 0) }

// A site plays a history, and judges the pages by its own state, never by the rules' facts.
type site struct {
	*fixture
	hosts []*modelHost
	steps []string

	planned     bool      // the hosts were healthy at first, and each was drained before it was touched
	lastCrashed bool      // the last instance has crashed, and none has got past starting since
	ran         time.Time // when an instance was last past starting, or left by accident
	pagedSince  [3]time.Time
}

func testSite(t *testing.T, hosts int, deployed bool, test func(*site)) {
	testSweep(t, func(f *fixture) {
		s := &site{fixture: f, planned: deployed}
		s.steps = []string{fmt.Sprintf("%d hosts, deployed: %t", hosts, deployed)}
		for minimum, name := range twins {
			policy := registry.Service{NS: "default", Name: name, MinHealthy: uint32(minimum)}
			f.done(f.client.Put(f.Context(), registry.ServiceKey("default", name), policy.Encode()))
		}
		for i := range hosts {
			s.hosts = append(s.hosts, &modelHost{name: string(rune('a' + i))})
			if deployed {
				s.put(s.hosts[i], "passing")
			}
		}
		s.pass(4 * time.Second)
		test(s)
	})
}

// pass is like run, but saves time with fewer rounds.
func (s *site) pass(d time.Duration) {
	const every = outageGap - roundEvery
	for end := time.Now().Add(d); time.Now().Before(end); {
		s.wait(every)
		s.sweeper.Round(s.Context(), time.Now())
	}
}

// put boots a host if necessary, and writes its instances as an agent does.
func (s *site) put(h *modelHost, state string) {
	if h.lease == 0 {
		h.lease, h.lost = s.keptLease(), 0
	}
	if h.state == "" {
		h.started = len(s.steps)
	}
	h.state = state

	record := hostrecord.Host{Lease: h.lease, Epoch: 1, Services: twins}
	ops := []sdk.Op{sdk.OpPut(hostrecord.HostKey(h.name), hostrecord.Encode(record))}
	for _, name := range twins {
		in := registry.Instance{NS: "default", Svc: name, ID: h.name, Node: h.name, Owner: h.name, Epoch: 1}
		in.Endpoints = []registry.Endpoint{{Addr: "10.0.0.1", Port: 80}}
		health := registry.Health{Status: registry.StatusCritical, SinceUnixMS: time.Now().UnixMilli()}
		switch state {
		case "passing":
			health.Status = registry.StatusPassing
		case "hanging":
			in.State = registry.StateStarting
		}
		in.Normalize()
		ops = append(ops, sdk.OpPut(in.Ref().InstanceKey(), in.Encode(), sdk.WithLease(h.lease)),
			sdk.OpPut(in.Ref().HealthKey(), health.Encode(), sdk.WithLease(h.lease)))
	}
	s.done(s.client.Txn(s.Context(), sdk.Txn{Then: ops}))
}

func (s *site) deregister(h *modelHost, cause removal.Cause) {
	if h.state == "" {
		return
	}
	reg := registry.New(registry.Config{Store: s.client})
	for _, name := range twins {
		ref := registry.Ref{NS: "default", Svc: name, ID: h.name}
		s.ok(reg.DeregisterBecause(s.Context(), cause, h.lease, ref))
	}
	s.record(h.name, hostrecord.Host{Lease: h.lease, Epoch: 1})
	h.state = ""
}

func (s *site) has(matches func(*modelHost) bool) bool { return slices.ContainsFunc(s.hosts, matches) }

func (s *site) isEmpty() bool { return !s.has(func(h *modelHost) bool { return h.state != "" }) }

var (
	touches = []string{"start", "hang", "fail", "stop", "power-loss"}
	// Only a wait lets a page reach the age of an outage, so waits are more frequent.
	actions = slices.Concat(touches, []string{"crash", "resume", "drain", "compaction", "election"},
		[]string{"wait", "wait", "long-wait", "long-wait"})
)

func isPlanned(action string, h *modelHost) bool {
	return action != "crash" && action != "resume" && (h.drained || !slices.Contains(touches, action))
}

func (s *site) apply(action string, h *modelHost) {
	switch action {
	case "start":
		s.deregister(h, removal.Deregistered)
		s.put(h, "passing")
		s.lastCrashed = false
	case "hang":
		s.deregister(h, removal.Deregistered)
		s.put(h, "hanging")
	case "fail":
		if h.state == "passing" {
			s.put(h, "failing")
		}
	case "crash":
		if h.state != "" {
			s.deregister(h, removal.Crashed)
			s.lastCrashed, s.ran = s.isEmpty(), time.Now()
		}
	case "stop":
		s.deregister(h, removal.Deregistered)
	case "power-loss":
		if h.state != "" {
			h.lost, s.lastCrashed, s.ran = len(s.steps), false, time.Now()
		}
		s.kept = slices.DeleteFunc(s.kept, func(id int64) bool { return id == h.lease })
		h.lease, h.state = 0, ""
		s.pass(testTTL + time.Second)
	case "drain":
		h.drained = true
		s.override(registry.NodeOverrideKey(h.name), registry.AdminDrain)
	case "service-drain":
		h.drained = true
		for _, name := range twins {
			s.override(registry.Ref{NS: "default", Svc: name, ID: h.name}.OverrideKey(), registry.AdminDrain)
		}
	case "resume":
		h.drained = false
		s.remove(registry.NodeOverrideKey(h.name))
	case "wait":
		s.pass(outageAfter + 5*time.Second)
	case "long-wait":
		s.pass(problem.Grace + 5*time.Second)
	case "compaction":
		s.forgetHistory()
	case "election":
		s.elect()
	default:
		s.Fatalf("unknown action %q", action)
	}
}

// step applies an action, checks the invariants, and returns the minimums that page.
func (s *site) step(action string, h *modelHost) (paging string) {
	s.steps = append(s.steps, action+" "+h.name)
	s.planned = s.planned && isPlanned(action, h)
	began := time.Now()
	if s.has(func(h *modelHost) bool { return h.state == "passing" || h.state == "failing" }) {
		s.ran = began
	}
	s.apply(action, h)
	s.run(3 * roundEvery)
	for _, other := range s.hosts {
		if s.has(func(h *modelHost) bool { return h.isHealthy() && h.started > other.lost }) {
			other.lost = 0
		}
	}

	serves := s.has((*modelHost).isHealthy)
	failed := s.lastCrashed || s.has((*modelHost).hasFailed)
	_, down := problem.FindWithOutages(s.ruleState())
	for minimum, name := range twins {
		pages, since := slices.Contains(down, name), s.pagedSince[minimum]
		mayEnd := serves || (action == "drain" && h.lost > 0) ||
			(minimum == 0 && s.isEmpty() && time.Since(s.ran) > replayTime)
		violation := ""
		switch {
		case !pages && paging != "":
			violation = "invariant 1: a lower minimum pages"
		case !pages && failed && !serves:
			violation = "invariant 2: a failure does not page"
		case pages && serves:
			violation = "invariant 2: a healthy service pages"
		case pages && s.planned && minimum <= len(s.hosts):
			violation = "invariant 2: planned work pages"
		case !pages && !since.IsZero() && began.Sub(since) > outageAfter+roundEvery && !mayEnd:
			violation = "invariant 3: the page has ended"
		}
		if violation != "" {
			s.Fatalf("%s (minimum %d) after: %s", violation, minimum, strings.Join(s.steps, "; "))
		}

		if !pages {
			s.pagedSince[minimum] = time.Time{}
			continue
		}
		paging += fmt.Sprint(minimum)
		if since.IsZero() {
			s.pagedSince[minimum] = time.Now()
		}
	}
	return paging
}

// The invariants are in docs/reference/problems.md.
func TestPagesObeyTheInvariants(t *testing.T) {
	histories := uint64(300)
	if testing.Short() {
		histories = 30
	}
	for i := range histories {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(*outageSeed, i))
			careful, deployed := i%5 == 0, i%5 != 1
			testSite(t, 1+rng.IntN(3), deployed, func(s *site) {
				for range 10 {
					action, h := actions[rng.IntN(len(actions))], s.hosts[rng.IntN(len(s.hosts))]
					if careful && !isPlanned(action, h) {
						action = "drain"
					}
					s.step(action, h)
				}
			})
		})
	}
}

func TestLookAlikesPageDifferently(t *testing.T) {
	for _, c := range []struct {
		hosts  int // healthy at first; 0 stands for one host without an instance
		steps  string
		paging string // the minimums that page in the end
	}{
		{2, "fail b, drain a", "012"},
		{2, "fail b, drain b, drain a, stop a, wait", ""},

		{1, "stop a, hang a, long-wait, wait, stop a", "012"},
		{1, "stop a, compaction, hang a, long-wait, wait, stop a", "012"},
		{1, "stop a, compaction, election, hang a, long-wait, wait, stop a", "012"},
		{1, "stop a, " + strings.Repeat("long-wait, ", 8) + "hang a, long-wait, wait, stop a", "12"},
		{0, "hang a, long-wait, wait, stop a", "12"},
		{0, "drain a, power-loss a, election, power-loss a, power-loss a, hang a", "12"},
		{0, "hang a, stop a, hang a, long-wait, wait, stop a", "12"},

		{1, "drain a, crash a", "012"},
		{1, "drain a, stop a, hang a, crash a", "012"},
		{1, "drain a, stop a, compaction, election, wait", "2"},
		{1, "drain a, fail a, wait", "2"},
		{1, "drain a, power-loss a, compaction, wait", "2"},
		{1, "drain a, power-loss a, hang a, long-wait", "2"},

		{2, "power-loss a, wait, drain b", "012"},
		{2, "power-loss a, wait, stop b", "012"},
		{2, "power-loss a, stop b, hang b", "012"},
		{2, "power-loss a, stop b, wait, hang a, stop a", "012"},
		{2, "power-loss a, stop b, wait, drain a", "12"},
		{2, "power-loss a, drain b, wait, drain a", "2"},
		{2, "power-loss a, drain b, stop b, wait, compaction, drain a", "2"},
		{2, "power-loss a, drain b, wait, fail b, resume b, drain b, drain a", "012"},
		{3, "power-loss a, power-loss b, stop c, wait, drain a", "012"},
		{3, "stop c, power-loss a, start c, stop b, stop c, wait", "12"},

		{2, "service-drain a, service-drain b, power-loss a, power-loss b, wait", ""},
		{2, "service-drain a, power-loss a, service-drain b, wait", ""},
		{2, "power-loss a, service-drain b, wait", "012"},

		{2, "drain a, crash b, drain a, wait", "012"},
		{2, "service-drain a, crash b, drain a, wait", "012"},
		{2, "service-drain a, stop a, stop b, service-drain a, wait", "12"},
		{3, "drain a, stop b, drain c, wait", ""},

		{2, "stop b, drain a", "2"},
		{2, "drain a, drain b, stop a, stop b, compaction, election, wait", ""},

		{1, "drain a, stop a, compaction, resume a", "12"},
		{1, "drain a, stop a, drain a, compaction, wait", "2"},
	} {
		t.Run(c.steps, func(t *testing.T) {
			t.Parallel()
			testSite(t, max(1, c.hosts), c.hosts > 0, func(s *site) {
				var got string
				for step := range strings.SplitSeq(c.steps, ", ") {
					action, node, _ := strings.Cut(step, " ")
					got = s.step(action, s.hosts[max(0, slices.Index([]string{"a", "b", "c"}, node))])
				}
				if got != c.paging {
					s.Errorf("the minimums %q page, want %q", got, c.paging)
				}
			})
		})
	}
}
