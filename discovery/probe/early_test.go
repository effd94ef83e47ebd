package probe

import (
	"context"
	"net"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

var webCheck = Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "a"}, Check: "c"}

// A remoteApp is a check's target whose listener cannot be watched.
type remoteApp struct {
	*Runner
	failure atomic.Pointer[error]
	dials   atomic.Int32
}

func checkRemoteApp(t *testing.T, cfg Config, c registry.Check, failure error) *remoteApp {
	a := new(remoteApp)
	a.fail(failure)
	cfg.Random = func() float64 { return 0 } // probes at 0 s, 10 s, and so on
	cfg.Probe = (&Prober{Dial: func(context.Context, string, string) (net.Conn, error) {
		a.dials.Add(1)
		if err := *a.failure.Load(); err != nil {
			return nil, err
		}
		conn, _ := net.Pipe()
		return conn, nil
	}}).Probe
	c.Kind, c.Target = registry.CheckTCP, "app:80"
	a.Runner = runCheck(t, cfg, c)
	return a
}

func runCheck(t *testing.T, cfg Config, c registry.Check) *Runner {
	r, err := Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close() })
	if err := r.Set(map[Key]registry.Check{webCheck: c}); err != nil {
		t.Fatal(err)
	}
	return r
}

func (a *remoteApp) fail(err error) { a.failure.Store(&err) }

// await returns the time until the check has the given status.
func await(t *testing.T, r *Runner, want registry.Status) time.Duration {
	t.Helper()
	for began := time.Now(); time.Since(began) < 90*time.Second; <-time.After(10 * time.Millisecond) {
		if s, _ := r.State(webCheck); s.Status == want && s.Decided {
			return time.Since(began)
		}
	}
	t.Fatalf("the check did not become %v: %+v", want, r.States())
	return 0
}

func TestADoubtedCheckFindsACrashAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := checkRemoteApp(t, Config{}, registry.Check{}, nil)
		await(t, a.Runner, registry.StatusPassing)
		a.Doubt(webCheck)
		<-time.After(time.Second)
		if s, _ := a.State(webCheck); s.Status != registry.StatusPassing {
			t.Errorf("a doubt made a healthy check %v", s.Status)
		}

		a.fail(syscall.ECONNREFUSED)
		a.Doubt(webCheck)
		if took := await(t, a.Runner, registry.StatusCritical); took > 3*confirmGap {
			t.Errorf("the check failed after %v", took)
		}
	})
}

func TestOnlyRefusalsUnderDefaultThresholdsAreConfirmedEarly(t *testing.T) {
	const s = time.Second
	for name, c := range map[string]struct {
		cfg        Config
		check      registry.Check
		failure    error
		fall, rise time.Duration // rounded
	}{
		"refusal":      {failure: syscall.ECONNREFUSED, fall: 1 * s, rise: 1 * s},
		"timeout":      {failure: os.ErrDeadlineExceeded, fall: 21 * s, rise: 19 * s},
		"default fall": {check: registry.Check{Fall: 3}, failure: syscall.ECONNREFUSED, fall: 1 * s, rise: 1 * s},
		"lower fall":   {check: registry.Check{Fall: 2}, failure: syscall.ECONNREFUSED, fall: 1 * s, rise: 1 * s},
		"higher fall":  {check: registry.Check{Fall: 4}, failure: syscall.ECONNREFUSED, fall: 31 * s, rise: 1 * s},
		"default rise": {check: registry.Check{Rise: 2}, failure: syscall.ECONNREFUSED, fall: 1 * s, rise: 1 * s},
		"Consul": {
			check:   registry.Check{Consul: true, Rise: 2, Fall: 3},
			failure: syscall.ECONNREFUSED, fall: 21 * s, rise: 19 * s,
		},
		"turned off": {
			cfg:     Config{NoEarlyDetection: func(Key) bool { return true }},
			failure: syscall.ECONNREFUSED, fall: 21 * s, rise: 19 * s,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				app := checkRemoteApp(t, c.cfg, c.check, nil)
				<-time.After(59 * s)
				if app.dials.Load() != 6 {
					t.Errorf("a healthy application got %d connections in a minute, want 6", app.dials.Load())
				}
				app.fail(c.failure)
				if got := await(t, app.Runner, registry.StatusCritical); got.Round(s) != c.fall {
					t.Errorf("critical after %v, want %v", got, c.fall)
				}
				<-time.After(700 * time.Millisecond)
				app.fail(nil)
				if got := await(t, app.Runner, registry.StatusPassing); (got - c.rise).Abs() > 1500*time.Millisecond {
					t.Errorf("passing after %v, want %v", got, c.rise)
				}
			})
		})
	}
}

func TestWritingTheDefaultRiseDoesNotDelayARecovery(t *testing.T) {
	for rise, quick := range map[int]bool{0: true, 2: true, 3: false} {
		synctest.Test(t, func(t *testing.T) {
			app := checkRemoteApp(t, Config{}, registry.Check{Rise: rise}, nil)
			await(t, app.Runner, registry.StatusPassing)
			app.fail(syscall.ECONNREFUSED)
			<-time.After(59 * time.Second) // the scheduled probes confirm the failure

			app.fail(nil)
			if took := await(t, app.Runner, registry.StatusPassing); (took < 5*time.Second) != quick {
				t.Errorf("rise %d: passing after %v", rise, took)
			}
		})
	}
}

func TestExtraProbesEndWhileAnApplicationStaysDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := checkRemoteApp(t, Config{}, registry.Check{}, syscall.ECONNREFUSED)
		<-time.After(time.Minute)
		app.dials.Store(0)
		<-time.After(time.Minute)
		if app.dials.Load() > 7 {
			t.Errorf("got %d connections in a minute", app.dials.Load())
		}
	})
}

func TestEarlyRecoveryIsDamped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := checkRemoteApp(t, Config{}, registry.Check{Damp: time.Minute}, nil)
		took := await(t, app.Runner, registry.StatusPassing)
		for range flapFalls {
			app.fail(syscall.ECONNREFUSED)
			<-time.After(35 * time.Second) // the scheduled probes confirm the failure
			app.fail(nil)
			took = await(t, app.Runner, registry.StatusPassing)
		}
		if took < time.Minute {
			t.Errorf("a flapping check recovered after %v", took)
		}
	})
}

func TestShortRestartsAreProvisionalWhateverRiseAndDampSay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := checkRemoteApp(t, Config{}, registry.Check{Rise: 3, Damp: time.Minute}, nil)
		await(t, app.Runner, registry.StatusPassing)
		for range flapFalls + 1 {
			<-time.After(15 * time.Second)
			app.fail(syscall.ECONNREFUSED)
			await(t, app.Runner, registry.StatusCritical)
			if s, _ := app.State(webCheck); !s.Provisional {
				t.Errorf("got %+v, want a provisional failure", s)
			}
			app.fail(nil)
			if took := await(t, app.Runner, registry.StatusPassing); took > time.Second {
				t.Errorf("passing after %v", took)
			}
		}
	})
}

func TestScheduledProbesConfirmAFailure(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := checkRemoteApp(t, Config{}, registry.Check{Rise: 3}, nil)
		<-time.After(5 * time.Second)
		app.fail(syscall.ECONNREFUSED)
		<-time.After(24 * time.Second)
		if s, _ := app.State(webCheck); !s.Provisional {
			t.Errorf("after two scheduled probes: got %+v", s)
		}
		<-time.After(2 * time.Second)
		if s, _ := app.State(webCheck); s.Provisional || s.Status.Serving() || time.Since(s.Since) != time.Second {
			t.Errorf("after three scheduled probes: got %+v", s)
		}
		app.fail(nil)
		if took := await(t, app.Runner, registry.StatusPassing); took < 20*time.Second {
			t.Errorf("three successes took only %v", took)
		}
	})
}

func TestHealthyInitialStatusOutlastsEarlyRefusals(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := checkRemoteApp(t, Config{}, registry.Check{Initial: registry.StatusPassing}, syscall.ECONNREFUSED)
		if took := await(t, app.Runner, registry.StatusCritical); took < 20*time.Second {
			t.Errorf("critical after %v", took)
		}
	})
}
