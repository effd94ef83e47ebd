package registrar

import (
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

const webAddr = "10.0.0.1:8080"

// probedWeb returns the configuration of a service whose check has the given settings.
func probedWeb(t *testing.T, file, settings string) Config {
	cfg := config(t, strings.Replace(checkedConfig, "interval: 1s", settings, 1))
	cfg.Lease.File = file
	return cfg
}

func TestFailuresAddUpAcrossCrashes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, file := newFake(), &checks{}, leasePath(t)
		cfg := probedWeb(t, file, "interval: 10s, fall: 3")
		c.set(webAddr, registry.StatusPassing)
		r := start(t, f, c, cfg)
		eventually(t, f, shown("web PASSING"), 2*time.Second)
		if _, err := os.Stat(file + reportsSuffix); err == nil {
			t.Error("a healthy check was saved")
		}
		r.Abandon()

		c.set(webAddr, registry.StatusCritical)
		for range 6 { // each process probes at once, but failures count only an interval apart
			r = start(t, f, c, cfg)
			throughout(t, f, shown("web PASSING"), 3*time.Second)
			crash(t, r)
		}
		start(t, f, c, cfg)
		eventually(t, f, shown("web CRITICAL"), 4*time.Second)
	})
}

func TestRebootedInstanceGetsNoTrafficUntilItsCheckPasses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, c, file := newStrictStore(), &checks{}, leasePath(t)
		cfg := probedWeb(t, file, "interval: 10s")
		c.set(webAddr, registry.StatusPassing)
		r := start(t, s.fake, c, cfg)
		eventually(t, s.fake, shown("web PASSING"), 2*time.Second)
		r.Abandon()

		reboot(t, file)
		c.set(webAddr, registry.StatusCritical) // the program is warming up
		r = start(t, s.fake, c, cfg)
		eventually(t, s.fake, shown("web CRITICAL"), time.Second)
		c.set(webAddr, registry.StatusPassing)
		eventually(t, s.fake, shown("web PASSING"), 10*time.Second)
		r.Abandon()

		reboot(t, file) // a program on another machine is unaffected
		start(t, s.fake, c, cfg)
		throughout(t, s.fake, shown("web PASSING"), 5*time.Second)
	})
}

func TestDampingOutlastsARestartAndAReload(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c, file := newFake(), &checks{}, leasePath(t)
		const damped = "interval: 1s, rise: 1, fall: 1, damp: 5m"
		r := start(t, f, c, probedWeb(t, file, damped))
		for range 3 {
			for _, s := range []registry.Status{registry.StatusPassing, registry.StatusCritical} {
				c.set(webAddr, s)
				pass(3 * time.Second)
			}
		}
		c.set(webAddr, registry.StatusPassing)
		healed := time.Now().Add(5 * time.Minute)
		pass(time.Minute)

		r.Abandon()
		r = start(t, f, c, probedWeb(t, file, damped))
		throughout(t, f, shown("web CRITICAL"), time.Minute)
		noError(t, r.Reload(probedWeb(t, file, damped+", timeout: 500ms")))
		throughout(t, f, shown("web CRITICAL"), time.Until(healed))
		eventually(t, f, shown("web PASSING"), 3*time.Second)
	})
}

func TestHistoryLeavesTheInitialStatusAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, file := &checks{}, leasePath(t)
		cfg := probedWeb(t, file, "interval: 1h, fall: 3, initial: passing")
		r := start(t, newFake(), c, cfg)
		pass(3 * time.Second)
		crash(t, r)
		f := newFake()
		start(t, f, c, cfg)
		eventually(t, f, shown("web PASSING"), 0)
	})
}
