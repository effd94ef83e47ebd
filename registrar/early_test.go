package registrar

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

func TestCrashIsConfirmedEarlyUnlessConfiguredOtherwise(t *testing.T) {
	for _, c := range []struct {
		settings  string
		off, want bool
	}{
		{"interval: 10s", false, true},
		{"interval: 10s, fall: 3", false, true},
		{"interval: 10s, fall: 4", false, false},
		{"interval: 10s", true, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var crashed atomic.Bool
			prober := probe.Prober{Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
				if crashed.Load() {
					return refuse(ctx, network, addr)
				}
				conn, _ := net.Pipe()
				return conn, nil
			}}
			f := newFake()
			r, err := Open(t.Context(), probedWeb(t, "", c.settings), Options{Store: f, Probe: prober.Probe, NoEarlyDetection: c.off})
			noError(t, err)
			defer r.Abandon()
			pass(time.Minute)
			eventually(t, f, shown("web PASSING"), 0)
			crashed.Store(true)
			if took := eventually(t, f, shown("web CRITICAL"), time.Minute); (took < 20*time.Second) != c.want {
				t.Errorf("%+v: critical after %v", c, took)
			}
		})
	}
}

func TestProvisionalFailureAffectsOnlyTraffic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var crashed atomic.Bool
		f := startDialing(t, func(ctx context.Context, network, addr string) (net.Conn, error) {
			if crashed.Load() {
				return refuse(ctx, network, addr)
			}
			conn, _ := net.Pipe()
			return conn, nil
		}, "{name: db, ports: {http: 80}, deregister_after: 15s, checks: [{tcp: http}]}, {name: web, ports: {http: 81}, checks: [{alias: db}]}")
		expectProvisional := func(want ...string) {
			t.Helper()
			for _, rec := range f.snapshot() {
				if rec.Instance.Svc == "db" && !slices.Equal(rec.Health.Provisional, want) {
					t.Errorf("got %+v, want the provisional failures %q", rec.Health, want)
				}
			}
		}
		pass(time.Minute)
		crashed.Store(true)
		eventually(t, f, shown("db CRITICAL", "web PASSING"), 11*time.Second)
		throughout(t, f, shown("db CRITICAL", "web PASSING"), 18*time.Second)
		expectProvisional("tcp")
		eventually(t, f, shown("db CRITICAL", "web CRITICAL"), 4*time.Second)
		expectProvisional()
		throughout(t, f, shown("db CRITICAL", "web CRITICAL"), 12*time.Second)
		eventually(t, f, shown("web CRITICAL"), DefaultTTL/2)
	})
}

func TestUndecidedChecksOfAnAdoptedInstanceFailProvisionally(t *testing.T) {
	d := definition{
		checks: map[string]registry.Check{"http": {Kind: registry.CheckHTTP}, "tcp": {Kind: registry.CheckTCP}},
	}
	states := map[probe.Key]probe.State{
		{Check: "tcp"}: {Status: registry.StatusCritical, Decided: true, Provisional: true},
	}
	if got := summarizeChecks(&d, states, new(healthTracker), true, time.Now()).health.Provisional; !slices.Equal(got, []string{"http", "tcp"}) {
		t.Errorf("got the provisional failures %q, want both checks", got)
	}
}

func TestInstanceKeepsItsStartAcrossRestarts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, cfg, began := newFake(), probedWeb(t, filepath.Join(t.TempDir(), "lease"), "interval: 10s"), time.Now().UnixMilli()
		for range 2 {
			r, err := Open(t.Context(), cfg,
				Options{Store: f, Probe: func(context.Context, registry.Check) probe.Result {
					return probe.Result{Status: registry.StatusPassing}
				}})
			noError(t, err)
			pass(time.Minute)
			r.Abandon()
		}
		eventually(t, f, shown("web PASSING"), 0)
		for _, rec := range f.snapshot() {
			if rec.Instance.StartUnixMS != began {
				t.Errorf("the instance started at %d, want %d", rec.Instance.StartUnixMS, began)
			}
		}
	})
}

func TestFirstTimeoutMakesAnInstanceSuspect(t *testing.T) {
	for _, c := range []struct {
		settings, want string
		off            bool
	}{
		{settings: "interval: 10s", want: "web SUSPECT"},
		{settings: "interval: 10s", want: "web PASSING", off: true},
		{settings: "interval: 10s, fall: 3", want: "web SUSPECT"},
		{settings: "interval: 6s, fall: 4", want: "web PASSING"},
		{settings: "interval: 10s, fall: 1, rise: 1", want: "web CRITICAL"},
	} {
		synctest.Test(t, func(t *testing.T) {
			var hung atomic.Bool
			check := func(ctx context.Context, _ registry.Check) probe.Result {
				if hung.Load() {
					<-ctx.Done()
					return probe.Result{Status: registry.StatusCritical}
				}
				return probe.Result{Status: registry.StatusPassing}
			}
			f := newFake()
			options := Options{Store: f, Probe: check, NoEarlyDetection: c.off}
			r, err := Open(t.Context(), probedWeb(t, "", c.settings), options)
			noError(t, err)
			defer r.Abandon()
			pass(time.Minute)

			hung.Store(true)
			pass(16 * time.Second)
			eventually(t, f, shown(c.want), 0)
			hung.Store(false)
			pass(11 * time.Second)
			eventually(t, f, shown("web PASSING"), 0)
			hung.Store(true)
			eventually(t, f, shown("web CRITICAL"), 36*time.Second)
		})
	}
}

func TestFallAppliesRightAfterAReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		c.set(webAddr, registry.StatusPassing)
		r := start(t, f, c, probedWeb(t, "", "interval: 10s, fall: 5"))
		eventually(t, f, shown("web PASSING"), 2*time.Second)

		c.set(webAddr, registry.StatusCritical)
		noError(t, r.Reload(probedWeb(t, "", "interval: 10s, fall: 10")))
		throughout(t, f, shown("web PASSING"), 80*time.Second)
		eventually(t, f, shown("web CRITICAL"), 20*time.Second)
		noError(t, r.Reload(probedWeb(t, "", "interval: 10s, fall: 20")))
		throughout(t, f, shown("web CRITICAL"), time.Minute)
	})
}
