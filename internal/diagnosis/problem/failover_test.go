package problem

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// failOver gives the service "web" a failover list. None of its data centres is linked.
func (w *world) failOver(dcs ...string) {
	w.policy = &registry.Service{NS: "default", Name: "web", Failover: dcs}
}

func TestServiceThatReliesOnFailoverIsDownWithoutIt(t *testing.T) {
	run(t, map[string]scenario{
		"not linked":       {stage: func(w *world) { w.failOver("eu") }, ids: "!service_down/web", has: []string{"no current replica of eu"}},
		"links not loaded": {stage: func(w *world) { w.failOver("eu"); w.linksUnread = true }},
		"vanished":         {stage: func(w *world) { w.failOver("eu"); w.vanish("default/web", "h1", 5) }, ids: "!service_vanished/web"},
		"one replica hidden": {stage: func(w *world) {
			w.failOver("eu", "ap")
			w.grants = []string{registry.Prefix, linkstate.Root("eu")}
		}},
		"policy hidden": {stage: func(w *world) { w.failOver("eu"); w.grants = []string{web.InstanceKey(), linkstate.Prefix} }},
	})
}

func TestOutageMentionsAFailoverThatTheCallerCannotSee(t *testing.T) {
	const down, caveat = "!service_down/web", "may be answered from another data centre"
	narrow := func(w *world) { w.failOver("eu"); w.grants = []string{registry.Prefix, hostrecord.HostPrefix} }
	run(t, map[string]scenario{
		"down": {stage: func(w *world) { narrow(w); w.add("web/a", crit, 1) }, ids: down, has: []string{caveat, "output of a"}},
		"protected": {
			stage: func(w *world) { narrow(w); w.add("web/a", crit, 1); w.policy.ProtectThreshold = 0.5 },
			ids:   down, has: []string{caveat, "protection threshold"},
		},
		"vanished": {stage: func(w *world) { narrow(w); w.vanish("default/web", "h1", 5) }, ids: "!service_vanished/web", has: []string{caveat}},
		"host lost": {stage: func(w *world) {
			narrow(w)
			w.host("h1", hostrecord.Host{Lost: ago(5), Services: []string{"web"}})
			w.vanish("default/web", "h1", 5)
		}, ids: "!service_vanished/web host_lost/h1", has: []string{caveat}},
		"replica readable": {stage: func(w *world) { w.failOver("eu"); w.add("web/a", crit, 1) }, ids: down, lacks: caveat},
		"policy hidden": {
			stage: func(w *world) { w.failOver("eu"); w.add("web/a", crit, 1); w.grants = []string{web.InstanceKey()} },
			ids:   down, lacks: caveat,
		},
	})
}

func TestFailoverNamesItsCommonestCause(t *testing.T) {
	// Each letter is an instance: passing, critical, drained, or passing with an expired lease.
	for _, c := range []struct{ instances, healthy, cause string }{
		{"ee", "0", "cause.suspects"},
		{"peee", "1", "cause.suspects"},
		{"eed", "0", "cause.suspects"},
		{"eec", "0", "cause.suspects"},
		{"ec", "0", "cause.instance_critical_output"},
		{"edd", "0", "cause.instance_drained"},
	} {
		w := &world{times: map[string]time.Time{}, overrides: map[string][]byte{}}
		for i, letter := range c.instances {
			switch r := w.add(fmt.Sprint("web/i", i), pass, 9); letter {
			case 'c':
				r.Health.Status = crit
			case 'd':
				w.drain(r, 1)
			case 'e':
				r.Suspect, r.Lease = true, suspectLease
			}
		}
		w.find() // completes the State
		e, n := &evaluation{State: &w.State}, catalog.ServiceName{NS: web.NS, Name: web.Svc}
		p := e.describeFailover(n, takeCensus(w.Registry.Service(n.NS, n.Name), e.visibility(n)), "eu")
		if got := p.Problem.Args["healthy"]; got != c.healthy || p.Cause.Kind != c.cause {
			t.Errorf("%s: got %s healthy and %s, want %s and %s", c.instances, got, p.Cause.Kind, c.healthy, c.cause)
		}
	}
}

func TestFailoverNamesItsLatestCause(t *testing.T) {
	for failed, cause := range map[int]string{2: "cause.instance_critical_output", 8: "cause.suspects"} {
		const expired = 5
		w := &world{
			times: map[string]time.Time{fmt.Sprintf("%s%016x", registry.SuspectMark, suspectLease): ago(expired)},
		}
		for _, name := range []string{"web/a", "web/b"} {
			r := w.add(name, pass, 9)
			r.Suspect, r.Lease = true, suspectLease
		}
		w.add("web/c", crit, failed)
		w.find() // completes the State
		e, n := &evaluation{State: &w.State}, catalog.ServiceName{NS: web.NS, Name: web.Svc}
		p := e.describeFailover(n, takeCensus(w.Registry.Service(n.NS, n.Name), e.visibility(n)), "eu")
		if want := ago(min(failed, expired)); p.Cause.Kind != cause || !p.Since.Equal(want) {
			t.Errorf("got %s since %v, want %s since %v", p.Cause.Kind, p.Since, cause, want)
		}
	}
}
