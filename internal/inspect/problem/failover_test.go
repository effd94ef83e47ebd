package problem

import (
	"testing"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/hostrecord"
	"github.com/musterhq/muster/internal/linkstate"
)

// failOver gives the service "web" a failover list. None of its data centres is linked.
func (w *world) failOver(dcs ...string) {
	w.policy = &discovery.Service{NS: "default", Name: "web", Failover: dcs}
}

func TestServiceThatReliesOnFailoverIsDownWithoutIt(t *testing.T) {
	run(t, map[string]scenario{
		"not linked":       {stage: func(w *world) { w.failOver("eu") }, ids: "!service_down/web", has: []string{"no current replica of eu"}},
		"links not loaded": {stage: func(w *world) { w.failOver("eu"); w.linksUnread = true }},
		"vanished":         {stage: func(w *world) { w.failOver("eu"); w.vanish("default/web", "h1", 5) }, ids: "!service_vanished/web"},
		"one replica hidden": {stage: func(w *world) {
			w.failOver("eu", "ap")
			w.grants = []string{discovery.Prefix, linkstate.Root("eu")}
		}},
		"policy hidden": {stage: func(w *world) { w.failOver("eu"); w.grants = []string{web.InstanceKey(), linkstate.Prefix} }},
	})
}

func TestOutageMentionsAFailoverThatTheCallerCannotSee(t *testing.T) {
	const down, caveat = "!service_down/web", "may be answered from another data centre"
	narrow := func(w *world) { w.failOver("eu"); w.grants = []string{discovery.Prefix, hostrecord.HostPrefix} }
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
