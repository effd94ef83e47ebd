package problem

import (
	"testing"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

func (w *world) addExpired(name string) {
	r := w.add(name, pass, 9)
	r.Suspect, r.Lease = true, suspectLease
}

func TestSilentIsNotHealthy(t *testing.T) {
	run(t, map[string]scenario{
		"lease still runs": {
			stage: func(w *world) { w.add("web/a", pass, 9).Suspect = true },
			ids:   "service_degraded/web",
		},
		"lease expired": {
			stage: func(w *world) { w.addExpired("web/a") }, ids: "!service_down/web",
			has: []string{"h1"},
		},
		"one of two": {ids: "service_degraded/web", stage: func(w *world) {
			w.addExpired("web/a")
			w.add("web/b", pass, 9)
		}},
		"mass expiry": {ids: "!cluster/suspects", has: []string{`"cart"`, `"pay"`}, stage: func(w *world) {
			w.trouble("suspects")
			w.addExpired("cart/a")
			w.addExpired("pay/a")
		}},
		"mass expiry with a survivor": {ids: "cluster/suspects", stage: func(w *world) {
			w.trouble("suspects")
			w.addExpired("web/a")
			w.add("web/b", pass, 9)
		}},
	})
}

func TestDrainExcusesOnlyItsOwnInstances(t *testing.T) {
	loseDrained := func(w *world) {
		drain := registry.Override{Admin: registry.AdminDrain}
		w.overrides[registry.Ref{NS: "default", Svc: "web", ID: "last"}.OverrideKey()] = drain.Encode()
		w.host("h7", hostrecord.Host{Lease: 7, Services: []string{"web"}, Lost: ago(1)})
		w.vanish("default/web", "h7", 1)
		w.removed = []registry.Instance{{ID: "last", Node: "h7"}}
	}
	run(t, map[string]scenario{
		"drained and stopped": {stage: loseDrained, ids: "host_lost/h7 service_vanished/web"},
		"the other was on the same host": {ids: "!host_lost/h7", stage: func(w *world) {
			loseDrained(w)
			w.removed = append(w.removed, registry.Instance{ID: "b", Node: "h7"})
		}},
		"the other has expired": {ids: "!service_down/web", stage: func(w *world) {
			w.drain(w.add("web/a", pass, 9), 1)
			w.removed = []registry.Instance{{ID: "b"}}
		}},
		"all drained": {stage: func(w *world) { w.drain(w.add("web/a", pass, 9), 1) }, ids: "service_down/web"},
		"the other is silent": {ids: "!service_down/web", stage: func(w *world) {
			w.drain(w.add("web/a", pass, 9), 1)
			w.addExpired("web/b")
		}},
		"the other is lost": {ids: "!service_down/web host_lost/h7", stage: func(w *world) {
			w.drain(w.add("web/a", pass, 9), 1)
			w.host("h7", hostrecord.Host{Lease: 7, Services: []string{"web"}, Lost: ago(1)})
			w.removed = []registry.Instance{{ID: "b", Node: "h7"}}
		}},
		"the other was lost long before": {ids: "!service_down/web host_lost/h7", stage: func(w *world) {
			w.drain(w.add("web/a", pass, 9), 1)
			w.host("h7", hostrecord.Host{Lease: 7, Services: []string{"web"}, Lost: ago(900)})
		}},
		"the other was replaced": {ids: "service_down/web host_lost/h7", stage: func(w *world) {
			w.drain(w.add("web/a", pass, 9), 1)
			w.host("h7", hostrecord.Host{Services: []string{"web"}, Recovered: []string{"web"}, Lost: ago(900)})
		}},
	})
}

func TestHostIsSilentOnlyIfItsAgentIs(t *testing.T) {
	const blame = "does not hear from these hosts: h1"
	stage := func(agent int64, troubles ...string) func(*world) {
		return func(w *world) {
			w.trouble(troubles...)
			w.addExpired("web/a")
			w.host("h1", hostrecord.Host{Lease: agent})
		}
	}
	run(t, map[string]scenario{
		"program":  {stage: stage(liveLease), ids: "!service_down/web", lacks: blame},
		"programs": {stage: stage(liveLease, "suspects"), ids: "!cluster/suspects", lacks: "h1"},
		"no agent": {ids: "!service_down/web", lacks: blame, stage: func(w *world) {
			w.addExpired("web/a")
			w.records[0].Instance.Owner = "h1"
		}},
		"agent":  {stage: stage(suspectLease), ids: "!service_down/web", has: []string{blame}},
		"agents": {stage: stage(suspectLease, "suspects"), ids: "!cluster/suspects", has: []string{blame}},
	})
}

func TestServiceIsDownIfItsOnlyInstanceIsRefused(t *testing.T) {
	refusal := []hostrecord.Problem{{Part: "registrar", Text: "default/web/a: permission denied", Since: ago(9)}}
	run(t, map[string]scenario{"refused": {ids: "!service_down/web agent_stuck/h1", stage: func(w *world) {
		w.host("h1", hostrecord.Host{Lease: liveLease, Services: []string{"web"}, Problems: refusal})
	}}})
}

func TestVanishedServiceKeepsItsStatus(t *testing.T) {
	var w world
	w.vanish("default/pay", "h7", 5)
	w.find()
	if _, got := FindWithServices(&w.State); len(got) != 1 || got[0].Name != "pay" || !got[0].Down {
		t.Errorf("got %+v, want pay to be down", got)
	}
}
