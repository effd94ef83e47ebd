package registrar

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

const silentWeb = "{name: web, ports: {http: 80}, checks: [{ttl: 1h}]}"

// reboot makes a lease file look as if it had been written before a reboot.
func reboot(t *testing.T, file string) {
	t.Helper()
	var m leaseState
	saved, err := os.ReadFile(file)
	noError(t, err, m.decode(saved))
	m.Host = "earlier boot"
	data, err := json.Marshal(m)
	noError(t, err, os.WriteFile(file, data, 0o600))
}

func TestFailureOrDrainEndsTheEarlierRecord(t *testing.T) {
	for name, c := range map[string]struct {
		event                    func(t *testing.T, file string)
		started, failed, drained string
	}{
		"reboot": {reboot, shown("web CRITICAL"), shown("web CRITICAL"), shown("web DRAINING")},
		"damaged file": {
			func(t *testing.T, file string) { noError(t, os.WriteFile(file, nil, 0o600)) },
			shown("web PASSING"), shown("web CRITICAL"), shown("web DRAINING"),
		},
		"deleted file": {
			func(t *testing.T, file string) { noError(t, os.Remove(file)) },
			shown("old PASSING", "web PASSING"), shown("old PASSING", "web STARTING"), shown("old PASSING", "web STARTING"),
		},
	} {
		t.Run(name, func(t *testing.T) {
			for _, drain := range []bool{false, true} {
				synctest.Test(t, func(t *testing.T) {
					s, file := newStrictStore(), leasePath(t)
					r := s.open(t, file, "{name: old}, "+silentWeb)
					reportTo(t, r, "web", registry.StatusPassing)
					eventually(t, s.fake, shown("old PASSING", "web PASSING"), time.Second)
					r.Abandon()
					noError(t, os.Remove(file+reportsSuffix))
					c.event(t, file)
					r = s.open(t, file, silentWeb)
					throughout(t, s.fake, c.started, time.Second)
					if !drain {
						reportTo(t, r, "web", registry.StatusCritical)
						eventually(t, s.fake, c.failed, 0)
						return
					}
					began := time.Now()
					if err := r.Drain(t.Context()); err != nil || time.Since(began) != DefaultDrainDelay || s.view() != c.drained {
						t.Fatalf("drain: %v after %v, %s", err, time.Since(began), s.view())
					}
				})
			}
		})
	}
}

func TestRebootWithoutServicesRemovesTheOldOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, "{name: old}")
		eventually(t, s.fake, shown("old PASSING"), 0)
		r.Abandon()
		reboot(t, file)
		s.open(t, file, "")
		eventually(t, s.fake, shown(), 0)
	})
}

func TestFailingClonedMachineLeavesTheOriginalAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, "{name: db}, "+silentWeb)
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("db PASSING", "web PASSING"), time.Second)
		r.Abandon() // releases the file lock but keeps the lease
		noError(t, os.Remove(file+reportsSuffix))
		reboot(t, file)
		clone := s.open(t, file, silentWeb, func(c *Config) { c.Node.Addr = "192.0.2.99" })
		reportTo(t, clone, "web", registry.StatusCritical)
		noError(t, clone.Drain(t.Context()))
		throughout(t, s.fake, shown("db PASSING", "web PASSING"), time.Second)
	})
}

func TestDrainWaitsForALeaseThatCannotBeRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		hour := func(c *Config) { c.Lease.TTL = time.Hour }
		r := s.open(t, file, "{name: bad}, {name: web}", hour)
		eventually(t, s.fake, shown("bad PASSING", "web PASSING"), 0)
		s.change(func() { s.denied = []string{"bad"} })
		for range 2 { // before and after a restart
			if err := r.Drain(t.Context()); !errors.Is(err, context.DeadlineExceeded) {
				t.Fatalf("drain: %v, %s", err, s.view())
			}
			r.Abandon()
			r = s.open(t, file, "{name: bad}, {name: web}", hour)
		}
		pass(time.Hour)
		if err := r.Drain(t.Context()); err != nil || s.view() != shown("web DRAINING") {
			t.Fatalf("drain: %v, %s", err, s.view())
		}
	})
}

func TestChangedTTLCheckKeepsItsReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStrictStore()
		r := s.open(t, "", "")
		set(t, r, "a", "{name: job, checks: [{ttl: 1m}]}")
		reportTo(t, r, "job", registry.StatusWarning)
		pass(30 * time.Second)
		set(t, r, "a", "{name: job, checks: [{ttl: 2m}]}")
		throughout(t, s.fake, shown("job WARNING"), 85*time.Second)
		eventually(t, s.fake, shown("job CRITICAL"), 6*time.Second)
		set(t, r, "a", "{name: job, checks: [{ttl: 3m, initial: passing}]}")
		throughout(t, s.fake, shown("job CRITICAL"), 5*time.Second)
	})
}

func TestFailedCheckDoesNotReturnToItsInitialStatus(t *testing.T) {
	const web = "{name: web, ports: {http: 80}, checks: [{tcp: http, initial: passing, interval: "
	synctest.Test(t, func(t *testing.T) {
		s, cfg := newStrictStore(), config(t, bareConfig)
		cfg.Lease.File = leasePath(t)
		open := func() *Registrar {
			r, err := Open(t.Context(), cfg,
				Options{Store: s, Probe: func(context.Context, registry.Check) probe.Result {
					return probe.Result{Status: registry.StatusCritical}
				}})
			noError(t, err)
			t.Cleanup(r.Abandon)
			set(t, r, "a", web+"5s}]}")
			return r
		}
		r := open()
		eventually(t, s.fake, shown("web CRITICAL"), 20*time.Second)
		set(t, r, "a", web+"6s}]}")
		throughout(t, s.fake, shown("web CRITICAL"), 20*time.Second)
		for range 2 {
			crash(t, r)
			pass(2 * DefaultTTL)
			r = open()
			throughout(t, s.fake, shown("web STARTING"), 2*time.Second)
		}
	})
}

func TestPassingReportOfAnotherBootOrHostIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file, copied := newStrictStore(), leasePath(t), leasePath(t)
		r := s.open(t, file, silentWeb)
		if r.file.host == "" {
			t.Skip("this system has no host fingerprint")
		}
		reportTo(t, r, "web", registry.StatusPassing)
		r.Abandon()
		pass(2 * DefaultTTL)
		data, err := os.ReadFile(file + reportsSuffix)
		noError(t, err, os.WriteFile(copied+reportsSuffix, data, 0o600))
		for range 2 {
			r = s.open(t, copied, silentWeb)
			throughout(t, s.fake, shown("web STARTING"), time.Second)
			r.Abandon()
		}
	})
}

func TestMovedInstanceDoesNotWaitForAReportAtItsOldAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, "{name: web, ports: {http: 81}}")
		eventually(t, s.fake, shown("web PASSING"), 0)
		r.Abandon()
		r = s.open(t, file, silentWeb)
		eventually(t, s.fake, shown("web STARTING"), 0)
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("web PASSING"), time.Second)
	})
}

func TestBatchMovesAnInstanceBetweenSources(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStrictStore()
		r := s.open(t, "", "")
		set(t, r, "a", silentWeb)
		set(t, r, "c", "{name: old}")
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("old PASSING", "web PASSING"), time.Second)
		done := r.Batch()
		noError(t, r.Set("a", nil), r.Set("c", nil))
		throughout(t, s.fake, shown("old PASSING", "web PASSING"), time.Second)
		set(t, r, "b", silentWeb)
		done()
		throughout(t, s.fake, shown("web PASSING"), time.Second)
	})
}

func TestReclaimedInstanceWaitsForAReportAfterAReboot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, silentWeb)
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("web PASSING"), time.Second)
		r.Abandon()
		noError(t, os.Remove(file+reportsSuffix))
		reboot(t, file)
		r = s.open(t, file, silentWeb)
		throughout(t, s.fake, shown("web CRITICAL"), time.Second)
		if status := r.Status(); status.Ready || len(status.Pending) != 1 {
			t.Errorf("got %+v, want one pending instance", status)
		}
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("web PASSING"), time.Second)
	})
}

func TestUndrainRestoresAnAdoptedInstanceWithoutAReport(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, silentWeb)
		reportTo(t, r, "web", registry.StatusPassing)
		eventually(t, s.fake, shown("web PASSING"), time.Second)
		r.Abandon()
		noError(t, os.Remove(file+reportsSuffix)) // earlier releases did not write this file
		r = s.open(t, file, silentWeb)
		noError(t, r.Drain(t.Context()))
		eventually(t, s.fake, shown("web DRAINING"), 0)
		r.Undrain()
		throughout(t, s.fake, shown("web PASSING"), time.Second)
		eventually(t, s.fake, shown("web CRITICAL"), time.Hour)
	})
}

func TestNamingAPortDoesNotMoveAnInstance(t *testing.T) {
	at := func(name string, port uint32) *registry.Instance {
		return &registry.Instance{Endpoints: []registry.Endpoint{{Name: name, Addr: "192.0.2.1", Port: port}}}
	}
	if !sameAddresses(at("", 80), at("http", 80)) {
		t.Error("a port that got a name counts as another address")
	}
	if sameAddresses(at("", 80), at("http", 81)) || sameAddresses(at("admin", 80), at("http", 80)) {
		t.Error("another port counts as the same address")
	}
}
