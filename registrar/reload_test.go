package registrar

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

const goodCheck = "checks: [{http: /good}]"

func webWith(t *testing.T, fields string) Config {
	return config(t, "node: {name: h1, addr: 10.0.0.1}\nservices: [{name: web, ports: {http: 80}, "+fields+"}]")
}

// runWeb runs a service for a minute. Checks of /good pass, those of /slow hang, and others fail.
func runWeb(t *testing.T, fields string) (*Registrar, *fake) {
	check := func(ctx context.Context, c registry.Check) probe.Result {
		if strings.Contains(c.Target, "/good") {
			return probe.Result{Status: registry.StatusPassing}
		}
		if strings.Contains(c.Target, "/slow") {
			<-ctx.Done()
		}
		return probe.Result{Status: registry.StatusCritical, Output: "no good"}
	}

	f := newFake()
	r, err := Open(t.Context(), webWith(t, fields), Options{Store: f, Probe: check})
	noError(t, err)
	t.Cleanup(r.Abandon)
	pass(time.Minute)
	return r, f
}

func addWrongNodeCheck(t *testing.T, r *Registrar) {
	check := webWith(t, "checks: [{http: 'http://10.0.0.1/bad'}]").Services[0].Checks[0]
	noError(t, r.SetNodeChecks("test", []NodeCheckConfig{{ID: "disk", Check: check, Trust: TrustLocal}}))
}

func TestDefaultFallAppliesAfterAnyReload(t *testing.T) {
	for _, fields := range []string{
		"checks: [{http: /bad}]",
		"checks: [{http: /bad, id: renamed}]",
		"checks: [{http: /bad, initial: passing}]",
		"checks: [{http: /good}, {tcp: http}]",
	} {
		synctest.Test(t, func(t *testing.T) {
			t.Log(fields)
			r, f := runWeb(t, goodCheck)
			noError(t, r.Reload(webWith(t, fields)))
			throughout(t, f, shown("web PASSING"), 9*time.Second)
			eventually(t, f, shown("web CRITICAL"), 14*time.Second)

			noError(t, r.Reload(webWith(t, "checks: [{http: /worse}]")))
			throughout(t, f, shown("web CRITICAL"), time.Minute)
		})
	}
}

func TestFallAppliesToANewNodeCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, f := runWeb(t, goodCheck)
		addWrongNodeCheck(t, r)
		throughout(t, f, shown("web PASSING"), 9*time.Second)
		eventually(t, f, shown("web CRITICAL"), 14*time.Second)
	})
}
