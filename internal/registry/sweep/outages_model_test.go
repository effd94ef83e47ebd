package sweep

import (
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/forget"
)

var (
	outageSeed = flag.Uint64("outage-seed", 1, "seed for the generated outages")
	allOutages = flag.Bool("all-outages", false, "combine each source with each response and drain")
)

// A source describes how one kind of client registers an instance.
type source struct {
	owner    string
	ownLease bool // the instance does not use the lease of the host's agent
	seesExit bool // the client removes the instance when the program exits, and reports a crash
}

var sources = map[string]source{
	"agent":         {owner: "h1"}, // from a file, or through Consul's API
	"container":     {owner: "h1", seesExit: true},
	"registrar run": {owner: "h1", ownLease: true, seesExit: true},
	"http":          {owner: "http", ownLease: true},
	"sdk":           {owner: "sdk", ownLease: true},
}

// A program is the only instance of web, on the host h1. Its methods write what its source would.
type program struct {
	*fixture
	source
	agent, held int64 // the leases of the agent and of the instance, or 0
	minimum     uint32
	turn        int // the index of the source
}

func (p *program) registry() *registry.Registry {
	return registry.New(registry.Config{Store: p.client})
}

// start boots the host if necessary, and registers the instance.
func (p *program) start(state registry.State, status registry.Status) {
	if p.agent == 0 {
		p.agent = p.keptLease()
		p.record("h1", hostrecord.Host{Lease: p.agent, Epoch: 1, Services: []string{"web"}})
	}
	p.held = p.agent
	if p.ownLease {
		p.held = p.keptLease()
	}
	p.setHealth("h1", p.held, status)
	p.register("web", "h1", p.held, func(in *registry.Instance) { in.Owner, in.Epoch, in.State = p.owner, 1, state })
}

func (p *program) abandon(lease int64) {
	p.kept = slices.DeleteFunc(p.kept, func(id int64) bool { return id == lease })
}

func (p *program) deregister(cause removal.Cause) {
	if p.held != 0 {
		p.ok(p.registry().DeregisterBecause(p.Context(), cause, p.held, webOn("h1")))
	}
	p.held = 0
}

// stop ends the program cleanly.
func (p *program) stop() {
	if p.held != 0 && p.ownLease && !p.seesExit {
		p.abandon(p.held)
		p.ok(p.client.Revoke(p.Context(), p.held))
		p.held = 0
	}
	p.deregister(removal.Deregistered)
}

func (p *program) failCheck() { p.setHealth("h1", p.held, registry.StatusCritical) }

func (p *program) crash() {
	switch {
	case p.seesExit:
		p.deregister(removal.Crashed)
	case p.ownLease:
		p.abandon(p.held)
		p.held = 0
		p.expire()
	default:
		p.failCheck()
	}
}

func (p *program) losePower() {
	p.kept, p.agent, p.held = nil, 0, 0
	p.expire()
}

func (p *program) shutDown() {
	p.stop()
	if p.agent != 0 {
		p.record("h1", hostrecord.Host{Lease: p.agent, Epoch: 1, Left: time.Now()})
	}
	p.losePower()
}

func (p *program) resume() {
	p.remove(webOn("h1").OverrideKey())
	p.remove(registry.NodeOverrideKey("h1"))
}

type events map[string]func(*program)

func (e events) names() []string { return slices.Sorted(maps.Keys(e)) }

// Each failure returns once the service is down.
var failures = events{
	"check fails": (*program).failCheck,
	"crash":       (*program).crash,
	"power loss":  (*program).losePower,
	"lapse":       func(p *program) { p.deregister(removal.ChecksFailed) },
	"expected but stopped": func(p *program) {
		p.expect(1)
		p.stop()
	},
	"never starts": func(p *program) {
		p.stop()
		p.start(registry.StateStarting, registry.StatusCritical)
		p.skew += 3 * time.Minute
	},
}

var drains = events{
	"drain":       func(p *program) { p.override(webOn("h1").OverrideKey(), registry.AdminDrain) },
	"host drain":  func(p *program) { p.override(registry.NodeOverrideKey("h1"), registry.AdminDrain) },
	"maintenance": func(p *program) { p.override(registry.NodeOverrideKey("h1"), registry.AdminMaintenance) },
}

// responses returns what may happen during an outage without repairing it.
func responses() events {
	all := events{
		"stop":       (*program).stop,
		"shutdown":   (*program).shutDown,
		"power off":  (*program).losePower,
		"resume":     (*program).resume,
		"election":   (*program).elect,
		"compaction": func(p *program) { _ = p.client.Compact(p.Context(), p.rev()) }, // fails if repeated
		"restart": func(p *program) {
			p.stop()
			p.start(registry.StateUp, registry.StatusCritical)
		},
		"redeployment": func(p *program) {
			p.stop()
			p.start(registry.StateStarting, registry.StatusCritical)
		},
		"reboot": func(p *program) {
			p.shutDown()
			p.start(registry.StateStarting, registry.StatusCritical)
		},
	}
	maps.Copy(all, drains)
	return all
}

// testPrograms runs a test for each source and event, or with -short for one source of each event. The
// program is healthy at first. Each history runs twice, with and without a minimum.
func testPrograms(t *testing.T, e events, test func(p *program, event string, rng *rand.Rand)) {
	for i, name := range slices.Sorted(maps.Keys(sources)) {
		for j, event := range e.names() {
			if testing.Short() && j%len(sources) != i {
				continue
			}
			for minimum := range uint32(2) {
				t.Run(fmt.Sprintf("%s/%s/minimum %d", name, event, minimum), func(t *testing.T) {
					testSweep(t, func(f *fixture) {
						f.Logf("seed %d", *outageSeed)
						p := &program{fixture: f, source: sources[name], minimum: minimum, turn: i}
						p.repair()
						test(p, event, rand.New(rand.NewPCG(*outageSeed, uint64(i*len(e)+j))))
					})
				})
			}
		}
	}
}

// repair makes the service healthy, which must end all problems.
func (p *program) repair() {
	p.Helper()
	p.resume()
	p.start(registry.StateUp, registry.StatusPassing)
	p.expect(p.minimum)
	p.run(time.Second)
	if ids, _ := p.problems(); len(ids) > 0 {
		p.Fatalf("a healthy service has the problems %v", ids)
	}
	p.wantKeys(hostrecord.VanishedPrefix, "")
	p.wantKeys(hostrecord.DrainPrefix, "")
}

// By default, each failure meets each first response with one source, which the seed selects.
func TestLastingOutagePagesUntilItIsRepaired(t *testing.T) {
	all := responses()
	names := all.names()
	testPrograms(t, failures, func(p *program, failure string, rng *rand.Rand) {
		offset := slices.Index(failures.names(), failure) + int(*outageSeed%uint64(len(sources)))
		for i, first := range names {
			if !*allOutages && (i+offset)%len(sources) != p.turn {
				continue
			}
			failures[failure](p)
			early := time.Duration(1+rng.IntN(29)) * time.Second
			p.run(early)
			p.wantPage(true)
			if rng.IntN(2) == 0 {
				p.Logf("election after %v", early)
				p.elect()
			}
			p.run(outageAfter + time.Second - early)

			for _, name := range []string{first, names[rng.IntN(len(names))], names[rng.IntN(len(names))]} {
				p.Log(name)
				all[name](p)
				p.wantPage(true)
				p.run(time.Second)
				p.wantPage(true)
			}

			if rng.IntN(2) == 0 {
				p.Log("retirement")
				p.stop()
				p.done(forget.Service(p.Context(), p.client, "default", "web"))
				p.expect(0)
				p.run(time.Second)
				p.wantPage(false)
			}
			if p.skew > 0 {
				// Writes bear the true time, so a growing skew would make each removal look long past.
				p.skew = 0
				p.elect() // a sweep rests if its clock is set back
			}
			p.repair()
		}
	})
}

func TestStoppingAProgramAroundItsDrainPagesNobody(t *testing.T) {
	stops := events{
		"check fails": (*program).failCheck, "crash": (*program).crash, "stop": (*program).stop,
		"shutdown": (*program).shutDown, "power off": (*program).losePower,
	}
	testPrograms(t, stops, func(p *program, event string, rng *rand.Rand) {
		stop := stops[event]
		for i, drain := range drains.names() {
			if !*allOutages && i != p.turn%len(drains) {
				continue
			}
			for stoppedFirst, steps := range [][]func(*program){{drains[drain], stop}, {stop, drains[drain]}} {
				p.Log(drain)
				for _, step := range steps {
					p.run(time.Duration(rng.IntN(25)) * time.Second)
					step(p)
					if rng.IntN(3) == 0 {
						p.elect()
					}
				}
				p.run(outageAfter + time.Second)
				// Only an instance that leaves during its drain counts towards a minimum.
				p.wantPage((p.minimum > 0 && stoppedFirst == 1 && p.held == 0) || (event == "crash" && p.seesExit))
				p.repair()
			}
		}
	})
}

func TestStoppingAProgramJustBeforeItsRemovalPagesNobody(t *testing.T) {
	removals := events{"stop": (*program).stop, "shutdown": (*program).shutDown}
	testPrograms(t, removals, func(p *program, remove string, rng *rand.Rand) {
		p.failCheck()
		p.run(time.Duration(rng.IntN(29)) * time.Second)
		removals[remove](p)
		p.run(outageAfter + time.Second)
		p.wantPage(p.minimum > 0)
	})
}

func TestDrainOfTheLastInstanceStaysAWarning(t *testing.T) {
	testPrograms(t, drains, func(p *program, drain string, _ *rand.Rand) {
		drains[drain](p)
		p.run(outageAfter + time.Second)
		if ids, pages := p.problems(); len(ids) != 1 || pages {
			p.Errorf("got the problems %v, want one warning", ids)
		}
	})
}
