package registrar

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

func leasePath(t *testing.T) string { return filepath.Join(t.TempDir(), "lease.json") }

func noError(t *testing.T, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// crash simulates a crash: it stops r and restores its files to their state before the shutdown.
func crash(t *testing.T, r *Registrar) {
	t.Helper()
	path := r.file.Path + reportsSuffix
	data, err := os.ReadFile(path)
	r.Abandon()
	noError(t, err, os.WriteFile(path, data, 0o600))
}

func TestTTLDeadlineSurvivesRestarts(t *testing.T) {
	const job = "{name: job, checks: [{ttl: 10m}]}"
	for _, downtime := range []time.Duration{time.Second, 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			s, file := newStrictStore(), leasePath(t)
			r := s.open(t, file, "")
			set(t, r, "a", job)
			reportTo(t, r, "job", registry.StatusWarning)
			pass(reportGap / 2)
			// This status is saved only after a delay.
			reportTo(t, r, "job", registry.StatusWarning)
			deadline := time.Now().Add(10 * time.Minute)
			pass(reportGap)
			crash(t, r)
			pass(downtime)
			s.open(t, file, "").Abandon() // restart once without defining the service
			set(t, s.open(t, file, ""), "a", job)
			throughout(t, s.fake, shown("job WARNING"), time.Second)
			pass(time.Until(deadline) - 100*time.Millisecond)
			eventually(t, s.fake, shown("job WARNING"), 0)
			eventually(t, s.fake, shown("job CRITICAL"), 100*time.Millisecond)
		})
	}
}

// Earlier releases save no reports, so this is the state after an upgrade.
func TestServicesAgreeWithTheRegistryWithoutSavedReports(t *testing.T) {
	const job = "{name: job, checks: [{ttl: 10m}]}"
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, "")
		set(t, r, "a", job)
		reportTo(t, r, "job", registry.StatusWarning)
		eventually(t, s.fake, shown("job WARNING"), time.Second)
		r.Abandon()
		noError(t, os.Remove(file+reportsSuffix))
		r = s.open(t, file, "")
		set(t, r, "a", job)
		for _, want := range []registry.Status{registry.StatusWarning, registry.StatusCritical} {
			pass(6 * time.Minute)
			eventually(t, s.fake, shown("job "+want.String()), 0)
			if got := r.Services()[0].Status(); got != want {
				t.Errorf("local status = %v, want %v", got, want)
			}
		}
	})
}

func TestAliasAwaitsTheSourceOfItsTargetAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), new(checks)
		cfg := config(t, `{node: {name: h1, addr: 10.0.0.1}, services: [{name: web, ports: {http: 80}, checks: [{alias: db}]}]}`)
		cfg.Lease.File = leasePath(t)
		const db = "{name: db, ports: {sql: 5432}}"
		r := start(t, f, c, cfg)
		set(t, r, "a", db)
		eventually(t, f, bothUp, 5*time.Second)
		r.Abandon()
		var done func()
		r = startInBatch(t, f, c, cfg, func(end func()) { done = end })
		r.Provide(registry.CheckAlias, func(context.Context, registry.Check) probe.Result {
			return probe.Result{Status: registry.StatusCritical, NotFound: true}
		})
		pass(3 * time.Second)
		eventually(t, f, bothUp, 0)
		set(t, r, "a", db)
		done()
		pass(3 * time.Second)
		eventually(t, f, bothUp, 0)
		noError(t, r.Set("a", nil))
		eventually(t, f, shown("web CRITICAL"), 3*time.Second)
	})
}

func TestRestartRevivesNoTTLCheck(t *testing.T) {
	const job = "{name: job, checks: [{ttl: 10s, initial: passing}]}"
	for name, before := range map[string]func(*testing.T, *Registrar){
		"expired while down": func(t *testing.T, r *Registrar) {
			reportTo(t, r, "job", registry.StatusPassing)
			crash(t, r)
			pass(11 * time.Second)
		},
		"never reported": func(t *testing.T, r *Registrar) { crash(t, r); pass(11 * time.Second) },
		"failed": func(t *testing.T, r *Registrar) {
			reportTo(t, r, "job", registry.StatusPassing)
			reportTo(t, r, "job", registry.StatusCritical)
			crash(t, r)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, file := newStrictStore(), leasePath(t)
				r := s.open(t, file, job)
				eventually(t, s.fake, shown("job PASSING"), 0)
				before(t, r)
				s.open(t, file, job)
				eventually(t, s.fake, shown("job CRITICAL"), 0)
			})
		})
	}
}

func TestAdoptedInstanceWithoutAResultReturnsAfterItsLeaseIsLost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, reportingWeb)
		eventually(t, s.fake, shown("web PASSING"), 0)
		r.Abandon()
		noError(t, os.Remove(file+reportsSuffix)) // earlier releases did not write this file
		r = s.open(t, file, reportingWeb)
		pass(time.Second)
		noError(t, s.Revoke(t.Context(), r.Status().Lease))
		eventually(t, s.fake, shown("web PASSING"), DefaultTTL/2)
	})
}

func TestInitialStatusDelaysNoChangeAfterARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, reportingWeb)
		noError(t, r.Drain(t.Context()))
		r.Abandon()
		r = s.open(t, file, reportingWeb)
		throughout(t, s.fake, shown("web DRAINING"), time.Second)
		r.Undrain()
		eventually(t, s.fake, shown("web PASSING"), 0)
	})
}

func TestDeregistrationForgetsReports(t *testing.T) {
	const job = "{name: job, checks: [{ttl: 1h}]}"
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, job)
		reportTo(t, r, "job", registry.StatusPassing)
		noError(t, r.Close(t.Context()))
		s.open(t, file, job)
		eventually(t, s.fake, shown("job STARTING"), 0)
	})
}

func TestDrainSurvivesACrashButNotAClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, "{name: web}")
		noError(t, r.Drain(t.Context()))
		r.Abandon()
		r = s.open(t, file, "{name: web}")
		throughout(t, s.fake, shown("web DRAINING"), time.Second)
		s.set(func(f *fake) { f.down = true })
		if err := r.Close(t.Context()); !errors.Is(err, errDown) {
			t.Fatal(err)
		}
		s.set(func(f *fake) { f.down = false })
		s.open(t, file, "{name: web}")
		eventually(t, s.fake, shown("web PASSING"), 0)
	})
}

func TestRestartAppliesANewLeaseTTL(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		r := s.open(t, file, reportingWeb)
		set(t, r, "late", "{name: db}")
		both := shown("db PASSING", "web PASSING")
		eventually(t, s.fake, both, 0)
		r.Abandon()
		r = s.open(t, file, reportingWeb, func(c *Config) { c.Lease.TTL = time.Minute })
		throughout(t, s.fake, both, 45*time.Second)
		if got := s.ttl[r.Status().Lease]; got != time.Minute || len(s.leases) != 1 || s.grants != 2 {
			t.Fatalf("TTL %v, %d leases of %d", got, len(s.leases), s.grants)
		}
	})
}

func TestNewHistoryGetsANewLeasePromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file := newStrictStore(), leasePath(t)
		hour := func(c *Config) { c.Lease.TTL = time.Hour }
		r := s.open(t, file, "{name: web}", hour)
		set(t, r, "a", "{name: gone}")
		pass(time.Second)
		// after an upgrade, the cluster starts to report a history ID
		s.change(func() { s.history = "1-1" })
		pass(historyPoll + historyJitter)
		if s.grants != 1 {
			t.Fatal("learning the history ID ended the lease")
		}

		backup := s.snapshot()
		set(t, r, "a", "{name: db}")
		pass(time.Second)
		s.set(func(f *fake) { f.recs = backup })
		s.change(func() { s.history = "1-2" })
		eventually(t, s.fake, shown("db PASSING", "web PASSING"), historyPoll+historyJitter)

		// Simulate a new cluster, in which the lease ID in the lease file belongs to another
		// client.
		lease := r.Status().Lease
		r.Abandon()
		other := registry.Ref{NS: "default", Svc: "other", ID: "h1-other"}
		s.set(func(f *fake) {
			f.recs = map[registry.Ref]registry.Record{
				other: {Ref: other, Rev: 1, Lease: lease, Instance: registry.Instance{Owner: "h2"}},
			}
		})
		s.change(func() { s.history = "2-3" })
		r = s.open(t, file, "{name: web}", hour)
		throughout(t, s.fake, shown("other PASSING", "web PASSING"), time.Second)
		if r.Status().Lease == lease {
			t.Fatal("adopted a lease from before the cluster was replaced")
		}
	})
}

func TestCloneLeavesTheOriginalsServicesAlone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, file, copied := newStrictStore(), leasePath(t), leasePath(t)
		s.open(t, file, "{name: web}")
		pass(time.Second)
		data, err := os.ReadFile(file)
		noError(t, err, os.WriteFile(copied, data, 0o600))
		s.open(t, copied, "{name: api}")
		throughout(t, s.fake, shown("api PASSING", "web PASSING"), 2*DefaultTTL)
		if s.logged("copied from another host") != 1 {
			t.Error("the copied lease file was not logged")
		}
	})
}

func TestCloneWithAnOldLeaseFileIsDetected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, copied := newStrictStore(), leasePath(t)
		original := s.open(t, leasePath(t), "{name: web}")
		pass(time.Second)
		noError(t, os.WriteFile(copied, fmt.Appendf(nil, `{"lease":"%x","epoch":1,"owner":"h1"}`, original.Status().Lease), 0o600))
		clone := s.open(t, copied, "{name: api}")
		pass(DefaultTTL / 2)
		throughout(t, s.fake, shown("api PASSING", "web PASSING"), 3*DefaultTTL)
		wantProblem(t, original, "another host")
		noError(t, clone.Close(t.Context()))
		pass(2 * resyncEvery)
		wantReady(t, original)
	})
}

func TestDamagedStateFileIsSetAside(t *testing.T) {
	for _, suffix := range []string{"", reportsSuffix} {
		for _, content := range []string{"", `{"version": 2}`} {
			synctest.Test(t, func(t *testing.T) {
				s, file := newStrictStore(), leasePath(t)
				noError(t, os.WriteFile(file+suffix, []byte(content), 0o600))
				r := s.open(t, file, reportingWeb)
				eventually(t, s.fake, shown("web PASSING"), 0)
				wantProblem(t, r, file+suffix+".damaged")
				noError(t, os.Remove(file+suffix+".damaged"))
				wantReady(t, r)
			})
		}
	}
}

func TestUnwritableStateFileDelaysNothing(t *testing.T) {
	for _, suffix := range []string{"", reportsSuffix} {
		synctest.Test(t, func(t *testing.T) {
			s, file := newStrictStore(), leasePath(t)
			obstacle := file + suffix + ".tmp"
			noError(t, os.MkdirAll(filepath.Join(obstacle, "x"), 0o700))
			r := s.open(t, file, reportingWeb)
			reportTo(t, r, "web", registry.StatusWarning)
			eventually(t, s.fake, shown("web WARNING"), time.Second)
			pass(time.Minute)
			wantProblem(t, r, "free some disk space")
			if r.Status().Ready || s.logged("level=ERROR") != 1 {
				t.Fatalf("%+v, %d errors logged", r.Status(), s.logged("level=ERROR"))
			}
			noError(t, os.RemoveAll(obstacle))
			pass(DefaultTTL / 2)
			wantReady(t, r)
			_, err := os.Stat(file + suffix)
			noError(t, err)
		})
	}
}
