package problem

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/hosts"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
)

const (
	pass     = registry.StatusPassing
	warn     = registry.StatusWarning
	crit     = registry.StatusCritical
	starting = registry.StatusStarting
	draining = registry.StatusDraining
)

var web = registry.Ref{NS: "default", Svc: "web"}

func TestServiceIsDownWithoutAHealthyInstance(t *testing.T) {
	const down = "!service_down/web"
	run(t, map[string]scenario{
		"since the last failure": {
			stage: func(w *world) { w.add("web/a", crit, 9); w.add("web/b", crit, 4) },
			ids:   down, has: []string{since(4), "0 of 2", "output of b"}, lacks: "since_at_least",
		},
		"since a later removal": {
			stage: func(w *world) { w.add("web/a", crit, 9); w.times[web.InstanceKey()] = ago(2) },
			ids:   down, has: []string{since(2) + `,"since_at_least":true`},
		},
		"mistyped check": {
			stage: func(w *world) {
				h := w.add("web/a", crit, 1).Health
				h.Checks, h.Mistyped = map[string]registry.Status{"ready": crit}, []string{"ready"}
			},
			ids: down, has: []string{"Its check ready has changed", "Correct the check"},
		},
		"impossible time": {stage: func(w *world) { w.add("web/a", crit, 1).Health.SinceUnixMS = math.MaxInt64 }, ids: down, lacks: `"since":`},
		"namespace":       {stage: func(w *world) { w.add("web.shop/a", crit, 1) }, ids: down + ".shop", has: []string{"service show web.shop"}},
		"worker":          {stage: func(w *world) { w.add("web/a", crit, 1).Instance.Worker = true }, ids: down},
		"protected": {stage: func(w *world) {
			w.add("web/a", crit, 1)
			w.policy = &registry.Service{NS: "default", Name: "web", ProtectThreshold: 0.5}
		}, ids: down, has: []string{"protection threshold"}},
		"last one drained": {
			stage: func(w *world) { w.add("web/a", crit, 9); w.drain(w.add("web/b", pass, 9), 1) },
			ids:   down, has: []string{since(1), "ann drained the instance b until 2026-03-01T13:00:00Z", "service resume web/b"},
		},
		"failure after a drain": {
			stage: func(w *world) { w.add("web/a", crit, 1); w.drain(w.add("web/b", pass, 9), 5) },
			ids:   down, has: []string{since(1), "output of a"},
		},
		"host in maintenance": {stage: func(w *world) {
			w.add("web/a", pass, 9).Override = (*registry.Override)(nil).OnNode("h1",
				&registry.Override{Admin: registry.AdminMaintenance, Reason: "disk"})
			w.times[registry.NodeOverrideKey("h1")] = ago(3)
		}, ids: "service_down/web", has: []string{since(3), "into maintenance", "disk", "node resume h1"}},
		"stuck starting": {stage: func(w *world) { w.add("web/a", starting, 3) }, ids: down, has: []string{since(3), "not finished starting"}},
		"vanished and starting": {
			stage: func(w *world) { w.vanish("default/web", "h1", 5); w.add("web/a", starting, 0) },
			ids:   down, has: []string{since(5) + `,"since_at_least":true`, "not finished starting"},
		},
		"stuck draining":      {stage: func(w *world) { w.add("web/a", draining, 3) }, ids: down, has: []string{"is draining"}},
		"failed and starting": {stage: func(w *world) { w.add("web/a", crit, 1); w.add("web/b", starting, 0) }, ids: down, has: []string{since(1), "output of a"}},
		"undecodable health": {stage: func(w *world) {
			w.add("web/a", registry.StatusUnknown, 1)
		}, ids: down, has: []string{"cannot be decoded"}},
		"long output": {
			stage: func(w *world) { w.add("web/a", crit, 1).Health.Reason = "\x1b\n" + strings.Repeat("é", maxText) },
			ids:   down, has: []string{`\\x1b é`, "é…"}, lacks: strings.Repeat("é", maxText/2),
		},
	})
}

func TestServiceIsDegradedBySomeFailures(t *testing.T) {
	const degraded = "service_degraded/web"
	run(t, map[string]scenario{
		"critical and warning": {
			stage: func(w *world) { w.add("web/a", pass, 9); w.add("web/b", warn, 7); w.add("web/c", crit, 2) },
			ids:   degraded,
			has:   []string{since(2) + `,"since_at_least":true`, "1 critical and 1 warning, of 3", "output of c"},
		},
		"two failures": {
			stage: func(w *world) { w.add("web/a", pass, 9); w.add("web/b", crit, 2); w.add("web/c", crit, 7) },
			ids:   degraded, has: []string{since(7), "output of c"}, lacks: "since_at_least",
		},
		"stuck starting": {stage: func(w *world) {
			w.add("web/a", pass, 9)
			w.add("web/b", crit, 7).Instance.State = registry.StateStarting
			w.add("web/c", crit, 4).Instance.State = registry.StateStarting
			w.add("web/d", starting, 1)
		}, ids: degraded, has: []string{since(7), "2 stuck starting, of 4", "not finished starting: output of b"}},
		"all warn":       {stage: func(w *world) { w.add("web/a", warn, 1) }, ids: degraded, has: []string{"warns: output of a"}},
		"beside a drain": {stage: func(w *world) { w.add("web/a", warn, 9); w.drain(w.add("web/b", crit, 9), 1) }, ids: degraded, lacks: "ann"},
	})
}

func TestAShortageHasTheCauseOfItsLastLoss(t *testing.T) {
	stage := func(failed, drained int) func(*world) {
		return func(w *world) {
			w.policy = &registry.Service{NS: "default", Name: "web", MinHealthy: 2}
			w.add("web/a", pass, 9)
			w.add("web/b", crit, failed)
			w.drain(w.add("web/c", pass, 9), drained)
		}
	}
	const degraded = "service_degraded/web"
	run(t, map[string]scenario{
		"failure after a drain": {stage: stage(1, 5), ids: degraded, has: []string{since(1), "output of b"}},
		"drain after a failure": {stage: stage(5, 1), ids: degraded, has: []string{since(1), "ann drained"}},
	})
}

func TestIncidentsNameTheHostOfEveryFailingInstance(t *testing.T) {
	w := &world{times: map[string]time.Time{}}
	var hosts []string
	for i := range maxFailures + 2 {
		hosts = append(hosts, fmt.Sprintf("h%02d", i))
		w.add("web/"+hosts[i], crit, 30-i).Instance.Node = hosts[i]
	}
	if outage := w.find()[0].Incidents(); len(outage) != 1 || !slices.Equal(outage[0].AffectedNodes, hosts) {
		t.Errorf("an outage gives %+v, want one incident on all hosts", outage)
	}

	w.add("web/healthy", pass, 9)
	parts := w.find()[0].Incidents()
	if len(parts) != maxFailures || !slices.Equal(parts[0].AffectedNodes, hosts[maxFailures:]) {
		t.Fatalf("got %+v, want %d incidents, the first also on the last hosts", parts, maxFailures)
	}
	for i, p := range parts {
		if p.Node != hosts[i] || !p.Since.Equal(ago(30-i)) || !strings.Contains(p.Cause.Text, "output of "+hosts[i]) {
			t.Errorf("the incident of %s is %+v", hosts[i], p)
		}
	}
}

func TestRoutineChangesAreNoProblem(t *testing.T) {
	run(t, map[string]scenario{
		"healthy":              {stage: func(w *world) { w.add("web/a", pass, 9) }},
		"all replaced at once": {stage: func(w *world) { w.add("web/a", draining, 1); w.add("web/b", starting, 2) }},
		"slow beside a healthy": {stage: func(w *world) {
			w.add("web/a", pass, 9)
			w.add("web/b", starting, 2)
			w.add("web/c", draining, 9)
		}},
		"drained and failing": {stage: func(w *world) {
			w.add("web/a", pass, 9)
			w.drain(w.add("web/b", crit, 1), 2)
		}},
		"starting and failing": {stage: func(w *world) {
			w.add("web/a", crit, 1).Instance.State = registry.StateStarting
		}},
		"weight set": {stage: func(w *world) {
			w.add("web/a", pass, 9).Override = &registry.Override{Weight: 5}
		}},
		"only a policy":          {stage: func(w *world) { w.policy = &registry.Service{NS: "default", Name: "web"} }},
		"vanished and back":      {stage: func(w *world) { w.vanish("default/web", "h1", 5); w.add("web/a", pass, 0) }},
		"drained while starting": {stage: func(w *world) { w.add("web/a", pass, 9); w.drain(w.add("web/b", starting, 9), 9) }},
		"back as a worker":       {stage: func(w *world) { w.vanish("default/web", "h1", 5); w.add("web/a", pass, 0).Instance.Worker = true }},
		"record with a bad name": {stage: func(w *world) { w.vanish("web; rm", "", 5); w.vanish("a/b/c", "", 5) }},
	})
}

func TestServiceProblemsShowOnlyWhatTheCallerMayRead(t *testing.T) {
	instances, health := []string{web.InstanceKey()}, []string{web.InstanceKey(), web.HealthKey()}
	run(t, map[string]scenario{
		"other services": {stage: func(w *world) { w.grants = health; w.add("db/a", crit, 1); w.vanish("default/mail", "", 1) }},
		"down without health": {
			stage: func(w *world) { w.grants = instances; w.add("web/a", crit, 1) },
			ids:   "!service_down/web", has: []string{"do not allow"}, lacks: "output",
		},
		"down with health":        {stage: func(w *world) { w.grants = health; w.add("web/a", crit, 1) }, ids: "!service_down/web", has: []string{"output of a"}},
		"degraded without health": {stage: func(w *world) { w.grants = instances; w.add("web/a", warn, 1); w.add("web/b", crit, 1) }},
		"drain without overrides": {stage: func(w *world) { w.grants = health; w.drain(w.add("web/a", pass, 9), 1) }, ids: "!service_down/web", lacks: "ann"},
	})
}

func TestAVanishedServiceNamesItsAccident(t *testing.T) {
	scenarios := map[string]scenario{}
	for cause, text := range map[string]string{
		hostrecord.CauseDeleted:      "deleted the key of its last instance, last on the host h7,",
		hostrecord.CauseChecksFailed: "failed its checks until",
		hostrecord.CauseCrashed:      "The command of its last instance, last on the host h7, failed.",
	} {
		value := hostrecord.Encode(hostrecord.Vanished{Since: ago(5), Instance: "last", Node: "h7", Cause: cause})
		scenarios[cause] = scenario{
			stage: func(w *world) {
				w.Vanished = append(w.Vanished, hosts.NewEntry[hostrecord.Vanished]("default/web", value, 1))
			},
			ids: "!service_vanished/web", has: []string{text},
		}
	}
	run(t, scenarios)
}
