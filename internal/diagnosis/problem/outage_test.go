package problem

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/registry/verdict"
)

func TestServiceIsJudgedByItsMinimum(t *testing.T) {
	type statuses = []registry.Status
	const degraded, down = "service_degraded/web", "!service_down/web"
	for name, c := range map[string]struct {
		min       uint32
		instances statuses
		ids, text string
		verdict   verdict.Verdict
	}{
		"enough":        {2, statuses{pass, pass}, "", "", verdict.Healthy},
		"replicas":      {1, statuses{pass, crit, starting}, "", "", verdict.Healthy},
		"primary warns": {1, statuses{warn, starting}, degraded, "1 warning", verdict.Degraded},
		"one has left":  {2, statuses{pass}, degraded, "--min-healthy N", verdict.Degraded},
		"one fails":     {2, statuses{pass, crit}, degraded, "output of i1", verdict.Degraded},
		"all have left": {1, nil, down, "its minimum is 1", verdict.Down},
		"only replicas": {1, statuses{crit, crit}, down, "0 of 2", verdict.Down},
		"deployment":    {1, statuses{draining, starting}, down, "0 of 2", verdict.Down},
		"no minimum":    {0, statuses{draining, starting}, "", "", verdict.Changing},
	} {
		var staged *world
		run(t, map[string]scenario{name: {ids: c.ids, has: []string{c.text}, stage: func(w *world) {
			staged, w.policy = w, &registry.Service{NS: "default", Name: "web", MinHealthy: c.min}
			for i, status := range c.instances {
				w.add(fmt.Sprint("web/i", i), status, 1)
			}
		}}})
		if got := verdict.Of(staged.Registry.Service("default", "web")); got != c.verdict {
			t.Errorf("%s: the verdict is %s, want %s", name, got, c.verdict)
		}
	}
}

func TestMinimumDoesNotHideALostTag(t *testing.T) {
	for _, c := range []struct {
		failing, healthy string
		ids              string
		verdict          verdict.Verdict
	}{
		{"primary", "replica", "service_degraded/web", verdict.Degraded},
		{"eu primary", "eu replica", "service_degraded/web", verdict.Degraded},
		{"replica", "eu replica", "", verdict.Healthy},
		{"", "primary", "", verdict.Healthy},
	} {
		var staged *world
		var has []string
		if c.ids != "" {
			has = []string{"service_degraded_tag"}
		}
		run(t, map[string]scenario{c.failing: {ids: c.ids, has: has, stage: func(w *world) {
			staged, w.policy = w, &registry.Service{NS: "default", Name: "web", MinHealthy: 1}
			w.add("web/a", crit, 1).Instance.Tags = strings.Fields(c.failing)
			w.add("web/b", pass, 9).Instance.Tags = strings.Fields(c.healthy)
		}}})
		got, listed := verdict.Of(staged.Registry.Service("default", "web")), verdict.OfRecords(staged.records, 1)
		if got != c.verdict || listed != c.verdict {
			t.Errorf("%q fails: the verdicts are %s and %s, want %s", c.failing, got, listed, c.verdict)
		}
	}
}

func TestMinimumDoesNotHideTheLossOfOneShardsPrimary(t *testing.T) {
	shards := func(spare string) func(*world) {
		return func(w *world) {
			w.policy = &registry.Service{NS: "default", Name: "web", MinHealthy: 1}
			w.add("web/a", crit, 1).Instance.Tags = []string{"primary", "shard-a"}
			w.add("web/b", pass, 9).Instance.Tags = strings.Fields(spare)
			w.add("web/c", pass, 9).Instance.Tags = []string{"primary", "shard-b"}
		}
	}
	run(t, map[string]scenario{
		"lost": {ids: "service_degraded/web", has: []string{"service_degraded_tags"}, stage: shards("replica shard-a")},
		"kept": {stage: shards("eu primary shard-a")},
	})
}

func TestExternalNameExcusesNoOutage(t *testing.T) {
	external := func(stage func(*world)) func(*world) {
		return func(w *world) {
			w.policy = &registry.Service{NS: "default", Name: "web", ExternalName: "web.example.org"}
			stage(w)
		}
	}
	run(t, map[string]scenario{
		"alias":   {stage: external(func(*world) {})},
		"failing": {stage: external(func(w *world) { w.add("web/a", crit, 1) }), ids: "!service_down/web"},
		"host lost": {ids: "!host_lost/h1", stage: external(func(w *world) {
			w.host("h1", hostrecord.Host{Lost: ago(5), Services: []string{"web"}})
			w.vanish("default/web", "h1", 5)
		})},
		"protected": {ids: "!service_down/web", stage: external(func(w *world) {
			w.add("web/a", crit, 1)
			w.policy.ProtectThreshold = 0.5
		})},
		"silent": {ids: "!service_down/web", stage: external(func(w *world) {
			r := w.add("web/a", pass, 9)
			r.Suspect, r.Lease = true, suspectLease
		})},
	})
}

func TestRecordedOutageHasNoExcuse(t *testing.T) {
	during := func(stage func(*world)) func(*world) {
		return func(w *world) {
			w.vanish("default/web", "h1", 5)
			w.Vanished[0].Record.Outage = true
			stage(w)
		}
	}
	const down = "!service_down/web"
	run(t, map[string]scenario{
		"drained": {
			stage: during(func(w *world) { w.drain(w.add("web/a", pass, 9), 1) }),
			ids:   down, has: []string{since(5), "service resume web/a", "service forget web"},
		},
		"drained by its agent": {
			stage: during(func(w *world) {
				o := &registry.Override{Admin: registry.AdminDrain, By: "muster agent drain"}
				w.add("web/a", pass, 9).Override = (*registry.Override)(nil).OnNode("h1", o)
			}),
			ids: down, has: []string{"is draining, and no instance has replaced it"}, lacks: "resume",
		},
		"failing":     {stage: during(func(w *world) { w.add("web/a", crit, 5) }), ids: down, lacks: "at_least"},
		"silent":      {stage: during(func(w *world) { w.add("web/a", pass, 9).Suspect = true }), ids: down},
		"powered off": {stage: during(func(w *world) { w.drainHost("h1") }), ids: "!service_vanished/web"},
		"healthy":     {stage: during(func(w *world) { w.add("web/a", pass, 0) })},
	})
}

func TestDrainOfAPrimaryPagesUnlessItsReplicasAreDrained(t *testing.T) {
	stage := func(drained, other registry.Status, minutes int) func(*world) {
		return func(w *world) {
			w.policy = &registry.Service{NS: "default", Name: "web", MinHealthy: 1}
			w.drain(w.add("web/a", drained, 0), 5)
			w.add("web/b", other, minutes)
		}
	}
	const down = "service_down/web"
	run(t, map[string]scenario{
		"failing replica":           {stage: stage(pass, crit, 5), ids: "!" + down},
		"replica that never passed": {stage: stage(pass, starting, 9), ids: "!" + down},
		"stopped after the drain":   {stage: stage(crit, crit, 9), ids: "!" + down},
		"the successor fails":       {stage: stage(pass, crit, 4), ids: "!" + down},
		"stopped, replica failing":  {stage: stage(crit, crit, 5), ids: "!" + down},
		"both are drained": {ids: down, stage: func(w *world) {
			stage(pass, crit, 5)(w)
			w.drain(&w.records[1], 6)
		}},
		"the replica was drained": {ids: "!" + down, stage: func(w *world) {
			stage(crit, crit, 5)(w)
			w.records[0].Health.SinceUnixMS = ago(9).UnixMilli()
		}},
		"the successor never starts": {stage: stage(pass, starting, 4), ids: "!" + down},
		"the primary has crashed": {ids: "!" + down, stage: func(w *world) {
			stage(crit, crit, 9)(w)
			w.records[0].Health.SinceUnixMS = ago(9).UnixMilli()
		}},
	})
}
