package agent

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnAliasOfDrainedTargetsIsDrainedAndNotFailing(t *testing.T) {
	slot.Parallel(t)
	const services = `node-addr: 10.0.0.1
services:
  - {name: app, ports: {http: 80}}
  - {name: near, ports: {http: 81}, checks: [{alias: app, interval: 500ms}]}
  - {name: chained, ports: {http: 82}, checks: [{alias: near, interval: 500ms}]}
  - {name: far, ports: {http: 83}, checks: [{alias: db, interval: 500ms}]}
`
	for name, settings := range map[string]string{"with a catalog": withHTTP, "without": ""} {
		t.Run(name, func(t *testing.T) {
			f := newFixture(t)
			reg := registry.New(registry.Config{Store: f.root})
			register := func(id string, status registry.Status) {
				f.ok(reg.Register(f.ctx, 0, registry.Registration{
					Instance: registry.Instance{Svc: "db", ID: id, Worker: true},
					Health:   &registry.Health{Status: status},
				}))
			}
			ref := func(svc, id string) registry.Ref { return registry.Ref{NS: "default", Svc: svc, ID: id} }
			drain := func(svc, id string) {
				o := registry.Override{Admin: registry.AdminDrain}
				_, err := registry.SetOverride(f.ctx, f.root, ref(svc, id), o, time.Hour)
				f.ok(err)
			}
			await := func(svc string, want registry.Status) {
				f.await(svc+" is "+want.String(), func() bool {
					all, _, err := reg.List(f.ctx, "default", svc)
					return err == nil && len(all) == 1 &&
						registry.Effective(&all[0].Instance, all[0].Health, nil, false) == want &&
						all[0].Instance.FollowsDrain == (want == registry.StatusDraining) &&
						all[0].Health.Status.Serving() == (want != registry.StatusCritical)
				})
			}
			register("a", registry.StatusPassing)
			register("b", registry.StatusCritical)
			f.start(settings + services)
			f.awaitReady()

			drain("app", "h1-app")
			drain("db", "a")
			await("near", registry.StatusDraining)
			await("chained", registry.StatusDraining)
			await("far", registry.StatusCritical) // b is failing, and not drained
			drain("db", "b")
			await("far", registry.StatusDraining)

			for _, r := range []registry.Ref{ref("app", "h1-app"), ref("db", "a")} {
				_, err := registry.EndOverride(f.ctx, f.root, r, "", "")
				f.ok(err)
			}
			for _, svc := range []string{"near", "chained", "far"} {
				await(svc, registry.StatusPassing)
			}
		})
	}
}
