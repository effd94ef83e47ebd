package registrar

import (
	"errors"
	"fmt"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

const bothCritical = "[default/db/h1-db CRITICAL default/web/h1-web CRITICAL]"

// gateway takes more than 2 s to fail. Its second probe may follow the first at once.
var gateway = []NodeCheckConfig{{ID: "gateway", Trust: TrustLocal, Check: CheckConfig{TCP: "10.0.0.254:1", Interval: time.Second, Fall: 4}}}

func TestProbedNodeCheckMovesTrafficOnlyByItsResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, cfg := newFake(), new(checks), config(t, plainConfig)
		cfg.Lease.File = leasePath(t)
		c.set("10.0.0.254:1", registry.StatusPassing)
		r := start(t, f, c, cfg)
		eventually(t, f, bothUp, time.Second)
		stays := func(want string) {
			t.Helper()
			for range 15 {
				pass(100 * time.Millisecond)
				if f.view() != want {
					t.Fatalf("the store shows %s, want %s", f.view(), want)
				}
			}
		}
		restart := func(want string) {
			t.Helper()
			r.Abandon()
			var done func()
			r = startInBatch(t, f, c, cfg, func(end func()) { done = end })
			stays(want) // while the source has not set its checks
			noError(t, r.SetNodeChecks("dir", gateway))
			done()
			stays(want)
		}
		noError(t, r.SetNodeChecks("dir", gateway))
		stays(bothUp)
		c.set("10.0.0.254:1", registry.StatusCritical)
		restart(bothUp) // fewer failures than Fall
		eventually(t, f, bothCritical, 5*time.Second)
		if r.Status().Ready {
			t.Error("the registrar is ready although its node check fails")
		}
		restart(bothCritical)
		noError(t, r.SetNodeChecks("dir", nil))
		eventually(t, f, bothUp, 2*time.Second)
		for ref, rec := range f.snapshot() {
			if rec.Health != nil {
				t.Errorf("%s still has the health %+v", ref, rec.Health)
			}
		}
	})
}

func TestNewInstancesAwaitTheNodeChecksAtStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		var done func()
		r := startInBatch(t, f, new(checks), config(t, plainConfig), func(end func()) { done = end })
		pass(time.Second)
		if len(f.snapshot()) > 0 {
			t.Errorf("the store shows %s before the node checks are known", f.view())
		}
		noError(t, r.SetNodeChecks("dir", []NodeCheckConfig{{ID: "disk", Check: CheckConfig{TTL: time.Minute}}}))
		done()
		eventually(t, f, bothCritical, 100*time.Millisecond)
	})
}

func TestNodeCheckCountsWhileAnAdoptedInstanceAwaitsItsReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), new(checks)
		cfg := config(t, `{node: {name: h1, addr: 10.0.0.1}, services: [{name: web, ports: {http: 80}, checks: [{id: beat, ttl: 1h}]}]}`)
		cfg.Lease.File = leasePath(t)
		const up, down = "[default/web/h1-web PASSING]", "[default/web/h1-web CRITICAL]"
		r := start(t, f, c, cfg)
		noError(t, r.Report(probe.Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}, Check: "beat"},
			registry.StatusPassing, ""))
		eventually(t, f, up, 2*time.Second)
		r.Abandon()
		noError(t, os.Remove(cfg.Lease.File+reportsSuffix)) // as after an upgrade from a release that saved no reports
		r = start(t, f, c, cfg)
		noError(t, r.SetNodeChecks("dir", []NodeCheckConfig{{ID: "disk", Check: CheckConfig{TTL: time.Minute}}}))
		eventually(t, f, down, 2*time.Second)
		noError(t, r.Report(r.NodeChecks()[0].Key, registry.StatusPassing, ""))
		eventually(t, f, up, 2*time.Second) // the instance's own check keeps its stored status
		eventually(t, f, down, 2*time.Minute)
		noError(t, r.SetNodeChecks("dir", nil))
		eventually(t, f, up, 2*time.Second)
	})
}

func TestRejectedNodeChecksChangeNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t, newFake(), new(checks), config(t, plainConfig))
		noError(t, r.SetNodeChecks("dir", gateway))
		var many []NodeCheckConfig
		for i := range maxChecks + 1 {
			many = append(many, NodeCheckConfig{ID: fmt.Sprint(i), Check: CheckConfig{TTL: time.Minute}})
		}
		for name, test := range map[string]struct {
			checks []NodeCheckConfig
			want   error
		}{
			"too many":     {many, ErrConfig},
			"twice":        {[]NodeCheckConfig{many[0], many[0]}, ErrDuplicate},
			"another host": {[]NodeCheckConfig{{ID: "a", Check: gateway[0].Check}}, ErrForbidden},
			"remote":       {[]NodeCheckConfig{{ID: "a", Check: CheckConfig{TCP: "127.0.0.1:1", Remote: true}}}, ErrForbidden},
			"no port":      {[]NodeCheckConfig{{ID: "a", Check: CheckConfig{HTTP: "/"}}}, ErrConfig},
		} {
			if err := r.SetNodeChecks("dir", test.checks); !errors.Is(err, test.want) {
				t.Errorf("%s: got %v, want %v", name, err, test.want)
			}
		}
		if got := r.NodeChecks(); len(got) != 1 || got[0].ID != "gateway" {
			t.Errorf("checks: %+v", got)
		}
	})
}
