package sweep

import (
	"testing"
	"time"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

// startProgram stores the record of h1, whose agent has no services, and a program's instance of web
// on that host. Both leases are renewed until the test changes f.kept.
func (f *fixture) startProgram(agentTTL, programTTL time.Duration) (h hostrecord.Host, program int64) {
	for _, ttl := range []time.Duration{agentTTL, programTTL} {
		l, err := f.client.Grant(f.Context(), ttl)
		f.ok(err)
		f.kept = append(f.kept, l.ID)
	}
	h = hostrecord.Host{Lease: f.kept[0], EarlyDetection: true, History: f.member.View().History.String()}
	f.record("h1", h)
	f.register("web", "h1", f.kept[1])
	f.run(time.Second)
	return h, f.kept[1]
}

func (f *fixture) killAgent() { f.kept = nil }

func TestProgramsOutliveTheirAgentWhateverTheTTLs(t *testing.T) {
	for name, c := range map[string]struct {
		agent, program time.Duration
		left           bool
	}{
		"equal":           {agent: testTTL, program: testTTL},
		"a shorter lease": {agent: time.Minute, program: 3 * time.Second},
		"a longer lease":  {agent: testTTL, program: time.Minute},
		"an orderly stop": {agent: time.Minute, program: testTTL, left: true},
	} {
		testSilence(t, name, func(f *fixture) {
			h, _ := f.startProgram(c.agent, c.program)
			if c.left {
				h.Left = time.Now()
				f.record("h1", h)
			}
			f.killAgent()
			f.run(c.program - time.Second)
			f.wantKeys(keyspace.Kept, "web/h1")
			f.run(30 * time.Second)
			f.elect()
			f.run(40 * time.Second)
			f.wantKeys(keyspace.Instances, "")
			f.wantKeys(keyspace.Kept, "web/h1")
		})
	}
}

func TestProgramsThatDidNotExpireWithTheirAgentAreNotKept(t *testing.T) {
	for name, end := range map[string]func(f *fixture, agent, program int64){
		"the agent lives": func(f *fixture, agent, _ int64) { f.kept = []int64{agent} },
		"a direct registrar": func(f *fixture, _, program int64) {
			f.kept, f.sweeper.sidecars = nil, fixedSidecars{program: false}
		},
		"it needed no agent": func(f *fixture, _, program int64) {
			f.register("web", "h1", program, func(in *registry.Instance) { in.Owner = "sdk" })
			f.killAgent()
			f.kept = []int64{program}
			f.run(2 * expirySlack)
			f.kept = nil
		},
		"deregistered": func(f *fixture, _, _ int64) {
			f.remove(keyspace.Instances + "default/web/h1")
			f.killAgent()
		},
		"draining": func(f *fixture, _, program int64) {
			f.register("web", "h1", program, func(in *registry.Instance) { in.State = registry.StateDraining })
			f.killAgent()
		},
	} {
		testSilence(t, name, func(f *fixture) {
			h, program := f.startProgram(30*time.Second, testTTL)
			end(f, h.Lease, program)
			f.expire()
			f.wantKeys(keyspace.Kept, "")
		})
	}
}

func TestNextRenewalOfTheAgentDecidesOnAShortLease(t *testing.T) {
	for name, want := range map[string]string{"frozen": "web/h1", "alive": ""} {
		testSilence(t, name, func(f *fixture) {
			h, _ := f.startProgram(30*time.Second, 3*time.Second)
			f.run(30 * time.Second)
			f.kept = nil
			f.run(9 * time.Second)
			f.wantKeys(keyspace.Instances, "")
			f.wantKeys(keyspace.Kept, "web/h1")

			if name == "alive" { // and dead right afterwards
				f.done(f.member.RenewLease(f.Context(), h.Lease))
			}
			for range 40 {
				f.run(time.Second)
				f.wantKeys(keyspace.Kept, want)
			}
		})
	}
}

func TestKeptInstanceEndsWhenItsHostLosesTheService(t *testing.T) {
	testSilence(t, "withdrawn", func(f *fixture) {
		allow := func(services ...string) {
			grant := enroll.Rights{Services: services}
			f.change(auth.Change{Group: &enroll.GroupChange{Name: "fleet", Create: true, Replace: true, Grant: grant}})
		}
		allow("default/db")
		f.change(auth.Change{Add: &enroll.Identity{
			Kind: enroll.Agent, Name: "h1", Key: enroll.Sum([]byte("h1")), Group: "fleet",
		}})
		f.startProgram(testTTL, testTTL) // with credentials of its own
		f.register("db", "h1", f.lease(), at("10.0.0.1", 81))
		f.killAgent()
		f.expire()
		f.wantKeys(keyspace.Kept, "db/h1 web/h1")

		allow("default/other")
		f.run(time.Second)
		f.wantKeys(keyspace.Kept, "web/h1")
	})
}

func TestKeptInstanceOfAProgramEnds(t *testing.T) {
	for name, end := range map[string]func(f *fixture){
		"it registers again": func(f *fixture) { f.register("web", "h1", f.keptLease()) },
		"the agent returns without it": func(f *fixture) {
			f.record("h1", hostrecord.Host{Lease: f.keptLease()})
			f.run(returnTime + time.Second)
			f.wantKeys(keyspace.Kept, "web/h1") // the program may still be reconnecting
			f.run(overdueAfter(testTTL) - returnTime)
		},
		"its host is drained": func(f *fixture) {
			drain := registry.Override{Admin: registry.AdminDrain}
			f.done(f.client.Put(f.Context(), registry.NodeOverrideKey("h1"), drain.Encode()))
		},
		"its host is revoked": func(f *fixture) { f.change(auth.Change{Revoke: "agent:h1"}) },
	} {
		testSilence(t, name, func(f *fixture) {
			f.enroll("h1", "h1")
			f.startProgram(testTTL, testTTL)
			f.killAgent()
			f.expire()
			f.wantKeys(keyspace.Kept, "web/h1")
			end(f)
			f.run(time.Second)
			f.wantKeys(keyspace.Kept, "")
		})
	}
}
