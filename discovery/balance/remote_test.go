package balance

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/catalog"
	"github.com/musterhq/muster/internal/testutil/golden"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func TestABalancerReportsUnloadedAndStaleInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network membertest.Network
		network.Set("m:1", membertest.Open(t))
		client, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"m:1"}, Dial: network.Dial})
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		for _, step := range []string{"key dc/name us", "inst api/a 10.0.0.1:80", `svc web {"failover_dcs":["eu"]}`, "inst eu:web/e 10.2.0.1:80", "heard eu never"} {
			golden.Write(t, client, step)
		}
		b, err := Open(t.Context(), Config{Client: client})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		api, web, named := Target{NS: "default", Service: "api"}, Target{NS: "default", Service: "web"}, Target{NS: "default", Service: "web", DC: "eu"}
		_, picked := b.target(web, true).next(t.Context(), func(*endpoint) bool { return true })
		_, looked := Lookup(t.Context(), client, "web")
		if !errors.Is(picked, catalog.ErrNoCopy) || !errors.Is(looked, catalog.ErrNoCopy) {
			t.Errorf("before the first copy: got %v and %v, want ErrNoCopy", picked, looked)
		}
		for step, want := range map[string]time.Duration{"heard eu 0s": 0, "heard eu 50s": 50 * time.Second} {
			golden.Write(t, client, step)
			if b.Staleness(web).Truncate(time.Second) != want || b.Staleness(named).Truncate(time.Second) != want || b.Staleness(api) != 0 {
				t.Errorf("%s: staleness is %v, %v and %v", step, b.Staleness(web), b.Staleness(named), b.Staleness(api))
			}
		}
		for what, m := range map[string]*membertest.Member{"in an outage": nil, "while it is retained": membertest.Open(t)} {
			network.Set("m:1", m)
			<-time.After(15 * time.Second)
			if b.Staleness(api) == 0 {
				t.Errorf("api counts as current %s", what)
			}
		}
	})
}
