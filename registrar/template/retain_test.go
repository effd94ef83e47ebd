//go:build unix

package template

import (
	"os"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// Each case begins with the instances web1, web2 and web3. Its steps are four seconds apart.
func TestInstancesThatFailSecondsApartAreAllKept(t *testing.T) {
	type step func(r *rig)
	fail := func(id string) step {
		return func(r *rig) { r.put(refOf(id).HealthKey(), `{"status":"CRITICAL"}`) }
	}
	demote := func(id string) step {
		return func(r *rig) { r.put(refOf(id).HealthKey(), `{"status":"CRITICAL","answered":true}`) }
	}
	remove := func(id string, c removal.Cause) step {
		return func(r *rig) {
			must.Get(0, registry.New(registry.Config{Store: r.client}).DeregisterBecause(
				r.Context(), c, 0, refOf(id),
			))
		}
	}
	drain := func(id string) step { return func(r *rig) { r.register(id, 0, registry.StateDraining) } }
	wait := func(d time.Duration) step { return func(*rig) { <-time.After(d) } }
	var (
		crash1, crash2, crash3 = remove("web1", removal.Crashed), remove("web2", removal.Crashed), remove("web3", removal.Crashed)
		fail1, fail2, fail3    = fail("web1"), fail("web2"), fail("web3")
		retire1                = remove("web1", removal.Deregistered)

		restart step = (*rig).start
		compact step = func(r *rig) {
			r.put("other", "")
			must.Get(0, r.client.Compact(r.Context(), r.put("other", "")))
		}
		wipe    step = func(r *rig) { must.Get(r.client.Delete(r.Context(), registry.Prefix, sdk.WithPrefix())) }
		expire1 step = func(r *rig) { r.register("web1", r.lease(), up); <-time.After(12 * time.Second) }
	)
	const all = "[web1web2web3]"
	for name, c := range map[string]struct {
		steps []step
		want  string
	}{
		"checks fail":             {[]step{fail2, fail3, fail1}, all},
		"checks fail slowly":      {[]step{fail1, wait(20 * time.Second), fail2, wait(20 * time.Second), fail3}, all},
		"the agent restarts":      {[]step{fail1, restart, fail2, fail3, restart, wait(2 * maxIncident)}, all},
		"commands crash":          {[]step{crash1, crash2, crash3, restart}, all},
		"each in its own way":     {[]step{expire1, crash2, fail3}, all},
		"all keys are deleted":    {[]step{fail1, wipe, restart}, all},
		"deregister_after passes": {[]step{fail1, fail2, fail3, remove("web1", removal.ChecksFailed), remove("web2", removal.ChecksFailed), remove("web3", removal.ChecksFailed)}, all},

		"all are demoted":            {[]step{demote("web1"), demote("web2"), demote("web3")}, "[]"},
		"the first is demoted":       {[]step{demote("web1"), fail2, fail3}, "[web2web3]"},
		"the last is demoted":        {[]step{fail1, crash2, demote("web3")}, "[web1web2]"},
		"a demoted one crashes":      {[]step{demote("web1"), crash1, fail2, fail3}, "[web2web3]"},
		"a kept one returns demoted": {[]step{fail1, fail2, fail3, restart, demote("web2")}, "[web1web3]"},

		"one failed long ago":             {[]step{fail1, wait(time.Minute), fail2, fail3}, "[web2web3]"},
		"one was deregistered":            {[]step{retire1, fail2, fail3}, "[web2web3]"},
		"one was deregistered, compacted": {[]step{retire1, compact, fail2, fail3}, "[web2web3]"},
		"one failed and was drained":      {[]step{fail1, drain("web1"), fail2, fail3}, "[web2web3]"},
		"one is deregistered afterwards":  {[]step{fail1, fail2, fail3, retire1}, "[web2web3]"},
		"the last one is drained":         {[]step{fail1, fail2, drain("web3")}, "[]"},
		"the last one is deregistered":    {[]step{crash2, crash3, retire1}, "[]"},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, listWeb, func(r *rig) {
				for _, id := range []string{"web1", "web2", "web3"} {
					r.register(id, 0, up)
				}
				r.start()
				for _, step := range c.steps {
					<-time.After(4 * time.Second)
					step(r)
				}
				if c.want == "[]" {
					r.expect(c.want, "current")
				} else {
					r.expect(c.want, "kept")
				}
			})
		})
	}
}

func TestTheLastInstancesStayThroughARebootOfTheirHost(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		boot := func(services ...registrar.ServiceConfig) {
			cfg := registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: "10.0.0.1"}, Services: services}
			r.host = must.Get(registrar.Open(r.Context(), cfg, registrar.Options{Store: registrar.NewStore(r.client)}))
			r.start()
		}
		web := registrar.ServiceConfig{Name: "web", ID: "local", Ports: map[string]registrar.Port{"http": {Number: 80}}}
		boot(web)
		defer func() { r.host.Abandon() }()
		r.register("web2", 0, up)
		r.expect("[localweb2]", "current")
		r.deregister("web2")
		r.expect("[local]", "current")

		must.Get(0, r.host.Drain(r.Context()))
		r.expect("[local]", "kept: all instances of web run on this host")
		r.stop()
		must.Get(0, r.host.Close(r.Context()))
		boot() // as for a container, which starts later than the agent
		r.expect("[local]", "kept")
		must.Get(0, r.host.Set("docker", []registrar.ServiceConfig{web}))
		r.expect("[local]", "current")

		must.Get(0, r.host.Set("docker", nil))
		r.expect("[]", "current")

		// The service is retired during a drain.
		for _, end := range []func(){func() { r.host.Undrain() }, func() { r.stop(); r.host.Abandon(); boot() }} {
			must.Get(0, r.host.Set("docker", []registrar.ServiceConfig{web}))
			r.expect("[local]", "current")
			must.Get(0, r.host.Drain(r.Context()))
			must.Get(0, r.host.Set("docker", nil))
			r.expect("[local]", "kept")
			end()
			<-time.After(bootTime + recheck)
			r.expect("[]", "current")
		}
	})
}

func TestAnUnknownFileIsReplacedOnceAnInstanceAnswersWithAFailure(t *testing.T) {
	inBubble(t, listWeb, func(r *rig) {
		must.Get(0, os.WriteFile(r.file.Dest, []byte("[web1]"), 0o600))
		r.register("web1", 0, up)
		r.put(refOf("web1").HealthKey(), `{"status":"CRITICAL"}`)
		r.start()
		r.expect("[web1]", "kept: none of the template's services")

		r.put(refOf("web1").HealthKey(), `{"status":"CRITICAL","answered":true}`)
		r.expect("[]", "current")
	})
}
