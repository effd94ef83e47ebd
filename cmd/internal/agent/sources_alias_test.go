package agent

import (
	"testing"

	"github.com/musterhq/muster/internal/registry"
)

func TestAliasTargetFailsProvisionallyOnlyWithoutConfirmedFailures(t *testing.T) {
	checks := map[string]registry.Status{
		"a": registry.StatusCritical, "b": registry.StatusCritical, "c": registry.StatusWarning,
	}
	for _, c := range []struct {
		health *registry.Health
		want   bool
	}{
		{nil, false},
		{&registry.Health{Checks: checks}, false},
		{&registry.Health{Checks: checks, Provisional: []string{"a"}}, false},
		{&registry.Health{Checks: checks, Provisional: []string{"a", "b"}}, true},
	} {
		if got := c.health.FailsProvisionally(); got != c.want {
			t.Errorf("%+v: got %v, want %v", c.health, got, c.want)
		}
	}
}

func TestAnAliasPassesOnTheFailingAnswerOfAnotherHost(t *testing.T) {
	f := newFixture(t)
	reg := registry.New(registry.Config{Store: f.root})
	f.ok(reg.Register(f.ctx, 0, registry.Registration{Instance: registry.Instance{Svc: "db", ID: "a", Worker: true}}))
	f.start(`node-addr: 10.0.0.1
services: [{name: proxy, ports: {http: 80}, checks: [{alias: db, interval: 500ms}]}]
`)
	for _, h := range []registry.Health{
		{Status: registry.StatusPassing},
		{Status: registry.StatusCritical},
		{Status: registry.StatusCritical, Answered: true},
	} {
		f.ok(reg.SetHealth(f.ctx, 0, map[registry.Ref]registry.Health{{NS: "default", Svc: "db", ID: "a"}: h}))
		f.await("the proxy follows "+string(h.Encode()), func() bool {
			all, _, err := reg.List(f.ctx, "default", "proxy")
			return err == nil && len(all) == 1 && all[0].Health != nil &&
				all[0].Health.Status == h.Status && all[0].Health.Answered == h.Answered
		})
	}
}
