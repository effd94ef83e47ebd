package problem

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

func TestLostHostIsOneProblem(t *testing.T) {
	lose := func(w *world) {
		w.host("h7", hostrecord.Host{Lost: ago(5), LastContact: ago(6), Services: []string{"db", "mail.shop", "web"}})
		w.add("db/a", pass, 9)
		w.vanish("default/web", "h7", 5)
		w.vanish("shop/mail", "h7", 5)
	}
	run(t, map[string]scenario{
		"with last instances": {
			stage: lose, ids: "!host_lost/h7",
			has: []string{since(5), `"services":["mail.shop","web","db"]`, "no instance: mail.shop, web.", "at about 2026-03-01T11:54:00Z", "node forget h7"},
		},
		"service beyond the record's list": {stage: func(w *world) { lose(w); w.vanish("default/zoo", "h7", 5) }, ids: "!host_lost/h7", has: []string{"web, zoo."}},
		"service that vanished later": {stage: func(w *world) {
			w.host("h7", hostrecord.Host{Lost: ago(50), Services: []string{"web"}})
			w.vanish("default/web", "h8", 5)
		}, ids: "!service_vanished/web host_lost/h7"},
		"reader of one service": {
			stage: func(w *world) { lose(w); w.grants = []string{web.InstanceKey()} },
			ids:   "!service_vanished/web", has: []string{since(5)}, lacks: "mail",
		},
		"reader of hosts":  {stage: func(w *world) { lose(w); w.grants = []string{hostrecord.HostPrefix} }, ids: "host_lost/h7", lacks: "no instance"},
		"before the sweep": {stage: func(w *world) { w.host("h7", hostrecord.Host{Lease: 99}) }, ids: "host_lost/h7", lacks: `"since":`},
		"stopped":          {stage: func(w *world) { w.host("h7", hostrecord.Host{Lost: ago(1), Stopped: ago(2)}) }, ids: "host_lost/h7", has: []string{"agent stopped"}},
		"up, suspect, left and malformed": {stage: func(w *world) {
			w.host("a", hostrecord.Host{Lease: liveLease})
			w.host("b", hostrecord.Host{Lease: suspectLease})
			w.host("c", hostrecord.Host{Left: ago(1)})
			w.host("d; rm", hostrecord.Host{Lost: ago(1)})
			w.Hosts.Records = append(w.Hosts.Records, hosts.NewEntry[hostrecord.Host]("e", []byte("{"), 1))
		}},
		"old agent has returned": {stage: func(w *world) { w.host("h1", hostrecord.Host{Lost: ago(1), Inferred: true}); w.add("web/a", pass, 0) }},
		"many together": {stage: func(w *world) {
			w.host("alone", hostrecord.Host{Lost: ago(500)})
			for i := range 100 {
				name := fmt.Sprintf("h%03d", i)
				w.host(name, hostrecord.Host{Lost: ago(3 - i/50), Services: []string{"s" + name}})
				w.vanish("default/s"+name, name, 3-i/50)
			}
		}, ids: "!host_lost/h000+ host_lost/alone", has: []string{since(3), "100 hosts were lost together", `"h019"]`}, lacks: "h020"},
	})
}

func TestLossOfADrainedHostIsNoProblem(t *testing.T) {
	lose := func(w *world) { w.host("h7", hostrecord.Host{Lost: ago(5), Services: []string{"web"}}) }
	run(t, map[string]scenario{
		"drained": {stage: func(w *world) { lose(w); w.drainHost("h7"); w.add("web/a", pass, 9) }},
		"with the last instance": {
			stage: func(w *world) { lose(w); w.drainHost("h7"); w.vanish("default/web", "h7", 5) },
			ids:   "service_vanished/web",
			has:   []string{"set to drain: ann took it out of traffic until 2026-03-01T13:00:00Z (kernel)"},
		},
		"drain has ended": {
			stage: func(w *world) { lose(w); w.add("web/a", pass, 9) }, ids: "host_lost/h7",
			has: []string{since(5)},
		},
		"malformed override": {stage: func(w *world) {
			lose(w)
			w.add("web/a", pass, 9)
			w.overrides[registry.NodeOverrideKey("h7")] = []byte("{")
		}, ids: "host_lost/h7"},
		"unreadable override": {stage: func(w *world) {
			lose(w)
			w.drainHost("h7")
			w.vanish("default/mail", "h8", 5)
			w.drainHost("h8")
			w.grants = []string{hostrecord.HostPrefix, hosts.InstancePrefix}
		}, ids: "!host_lost/h7 !service_vanished/mail", lacks: "ann"},
	})
}

func TestLossesWithACommonCauseAreOneProblem(t *testing.T) {
	partition := func(w *world) {
		w.trouble("suspects")
		w.Troubles[0].Since = ago(3)
		w.host("idle", hostrecord.Host{Lost: ago(3)})
	}
	run(t, map[string]scenario{
		"mass expiry": {stage: partition, ids: "cluster/suspects", has: []string{`"nodes":["idle"]`, "at that time: idle."}},
		"other times": {stage: func(w *world) {
			partition(w)
			w.host("before", hostrecord.Host{Lost: ago(30)})
			w.host("after", hostrecord.Host{Lost: ago(0)})
		}, ids: "cluster/suspects host_lost/after host_lost/before"},
		"with a last instance": {stage: func(w *world) {
			partition(w)
			w.host("h7", hostrecord.Host{Lost: ago(3), Services: []string{"web"}})
		}, ids: "!host_lost/h7 cluster/suspects"},
		"critical since a later loss": {stage: func(w *world) {
			for i := range manyHosts {
				w.host(fmt.Sprint("h", i), hostrecord.Host{Lost: ago(9 - i)})
			}
			w.host("h7", hostrecord.Host{Lost: ago(4), Services: []string{"web"}})
			w.host("h8", hostrecord.Host{Lost: ago(3), Services: []string{"web"}})
			w.host("h9", hostrecord.Host{Lost: ago(2), Services: []string{"db"}})
		}, ids: "!host_lost/h0+", has: []string{since(3)}},
	})
}

func TestAgentsWithProblemsAreStuck(t *testing.T) {
	problems := []hostrecord.Problem{{Part: "dns", Text: "address in use", Since: ago(2)}, {Part: "templates", Text: "bad", Since: ago(4)}}
	run(t, map[string]scenario{
		"up": {
			stage: func(w *world) { w.host("a", hostrecord.Host{Lease: liveLease, Problems: problems}) },
			ids:   "agent_stuck/a", has: []string{since(4), "dns, templates", "address in use"},
		},
		"not up": {stage: func(w *world) {
			w.host("a", hostrecord.Host{Lost: ago(1), Problems: problems})
			w.host("b", hostrecord.Host{Lease: suspectLease, Problems: problems})
			w.host("c", hostrecord.Host{Left: ago(1), Problems: problems})
		}, ids: "host_lost/a"},
		"unreadable": {stage: func(w *world) {
			w.grants = []string{}
			w.host("a", hostrecord.Host{Lease: liveLease, Problems: problems})
		}},
		"many alike": {stage: func(w *world) {
			for i := range manyHosts {
				w.host(fmt.Sprint("h", i), hostrecord.Host{Lease: liveLease, Problems: problems})
			}
			w.host("other", hostrecord.Host{Lease: liveLease, Problems: problems[1:]})
		}, ids: "agent_stuck/+cc2ca8a8 agent_stuck/other", has: []string{"on 5 hosts"}},
	})
}

func TestLossOfAHostWithoutARecordBlamesNoAgent(t *testing.T) {
	got := lossCause(host{name: "h1", Host: &hostrecord.Host{Inferred: true, LastContact: time.Unix(1, 0)}})
	if want := "The host may be up"; !strings.Contains(got.Text, want) {
		t.Errorf("got %q, want %q", got.Text, want)
	}
}
