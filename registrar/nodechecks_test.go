package registrar

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery"
)

const bothCritical = "[default/db/h1-db CRITICAL default/web/h1-web CRITICAL]"

var gateway = []NodeCheckConfig{{ID: "gateway", Trust: TrustLocal, Check: CheckConfig{TCP: "10.0.0.254:1", Interval: time.Second, Fall: 3}}}

func TestProbedNodeCheckMovesTrafficOnlyByItsResults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, cfg := newFake(), new(checks), config(t, plainConfig)
		cfg.Lease.File = leasePath(t)
		c.set("10.0.0.254:1", discovery.StatusPassing)
		r := start(t, f, c, cfg)
		eventually(t, f, bothUp, time.Second)
		stays := func(want string) {
			t.Helper()
			for range 15 {
				if pass(100 * time.Millisecond); f.view() != want {
					t.Fatalf("the store shows %s, want %s", f.view(), want)
				}
			}
		}
		restart := func(want string) {
			t.Helper()
			r.Abandon()
			r = start(t, f, c, cfg)
			done := r.Batch()
			stays(want) // while the source has not set its checks
			noError(t, r.SetNodeChecks("dir", gateway))
			done()
			stays(want)
		}
		noError(t, r.SetNodeChecks("dir", gateway))
		stays(bothUp)
		c.set("10.0.0.254:1", discovery.StatusCritical)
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
