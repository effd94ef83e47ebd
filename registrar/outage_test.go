package registrar

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/registry"
)

// These tests cover store outages and registrar crashes.

func TestStoreFaultsAreRepairedWithinTwoRenewals(t *testing.T) {
	const twoRenewals = 2 * 11 * time.Second
	web := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
	for _, c := range []struct {
		name  string
		fault func(*fake)
	}{
		{"lease revoked", func(f *fake) {
			for id := range f.leases {
				f.dropLocked(id)
			}
		}},
		{"key deleted", func(f *fake) { delete(f.recs, web) }},
		{"health deleted", func(f *fake) {
			for ref, rec := range f.recs {
				rec.Health, rec.HealthLease = nil, 0
				f.recs[ref] = rec
			}
		}},
		{"keys taken out of the lease", func(f *fake) {
			for ref, rec := range f.recs {
				rec.Lease = 0
				f.recs[ref] = rec
			}
		}},
		{"all keys deleted", func(f *fake) { clear(f.recs) }},
		{"store emptied", func(f *fake) { clear(f.recs); clear(f.leases); f.rev = 0 }},
		{"a stray key under the lease", func(f *fake) {
			for id := range f.leases {
				ref := registry.Ref{NS: "default", Svc: "old", ID: "stray"}
				f.recs[ref] = registry.Record{
					Ref: ref, Lease: id, Rev: 1, Instance: registry.Instance{ID: "stray", NS: "default", Svc: "old"},
				}
			}
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, ch := newFake(), &checks{}
				ch.set("10.0.0.1:8080", registry.StatusPassing)
				start(t, f, ch, config(t, checkedConfig+"  - {name: db, ports: {pg: 5432}}\n"))
				eventually(t, f, bothUp, 2*time.Second)
				for round := range 20 {
					f.set(c.fault)
					pass(twoRenewals)
					if f.view() != bothUp || len(f.leases) != 1 {
						t.Fatalf("round %d: %s, %d leases", round, f.view(), len(f.leases))
					}
					for ref, rec := range f.recs {
						if (rec.Health == nil) != (ref.Svc == "db") || rec.Lease == 0 {
							t.Fatalf("round %d: %+v", round, rec)
						}
					}
				}
			})
		})
	}
}

func TestLongOutageIsRepairedWithinTwoRenewals(t *testing.T) {
	for _, outage := range []time.Duration{15 * time.Second, 45 * time.Second, 5 * time.Minute, 48 * time.Hour} {
		t.Run(outage.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFake()
				r := start(t, f, &checks{}, config(t, plainConfig))
				eventually(t, f, bothUp, 0)
				for range 3 {
					f.set(func(f *fake) { f.down = true })
					pass(outage)
					if s := r.Status(); s.Error == "" || s.Ready {
						t.Fatalf("status %+v", s)
					}
					f.set(func(f *fake) { f.down = false })
					if took := eventually(t, f, bothUp, 22*time.Second); outage > 30*time.Second && took > 11*time.Second {
						t.Errorf("took %v", took)
					}
					pass(time.Minute)
					if s := r.Status(); !s.Ready {
						t.Fatalf("status %+v", s)
					}
				}
			})
		})
	}
}

func TestStartWithUnreachableStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.down = true
		start(t, f, &checks{}, config(t, plainConfig))
		pass(24 * time.Hour)
		f.set(func(f *fake) { f.down = false })
		eventually(t, f, bothUp, 11*time.Second)
	})
}

func TestChecksRunWhileStoreIsUnreachable(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		f.down = true
		c.set("10.0.0.1:8080", registry.StatusPassing)
		r := start(t, f, c, config(t, checkedConfig))
		pass(5 * time.Second)
		for k, s := range r.Checks() {
			if s.Status != registry.StatusPassing {
				t.Fatalf("%s: %+v", k, s)
			}
		}
		if len(r.Checks()) != 1 {
			t.Fatal("no check runs")
		}
	})
}

func TestAfterACrashTheLeaseIsAdopted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		cfg := config(t, checkedConfig)
		cfg.Lease.File = filepath.Join(t.TempDir(), "lease.json")
		c.set("10.0.0.1:8080", registry.StatusPassing)
		first := start(t, f, c, cfg)
		eventually(t, f, "[default/web/h1-web PASSING]", 2*time.Second)
		if _, err := Open(t.Context(), cfg, Options{Store: f}); !errors.Is(err, ErrLeaseFile) {
			t.Fatalf("a second registrar with the same file: got %v", err)
		}
		epoch := f.snapshot()[registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}].Instance.Epoch
		first.Abandon()
		pass(20 * time.Second)

		second := start(t, f, c, cfg)
		pass(time.Minute)
		rec := f.snapshot()[registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}]
		if f.grants != 1 || f.view() != "[default/web/h1-web PASSING]" || rec.Instance.Epoch <= epoch {
			t.Fatalf("%d leases, %s, epoch %d after %d", f.grants, f.view(), rec.Instance.Epoch, epoch)
		}
		second.Abandon()

		// Simulate a service that died together with the registrar. The new registrar must detect
		// the failure, even though it has never seen the health check pass.
		c.set("10.0.0.1:8080", registry.StatusCritical)
		third := start(t, f, c, cfg)
		synctest.Wait()
		if f.view() != "[default/web/h1-web PASSING]" {
			t.Fatalf("health changed before the checks had decided: %s", f.view())
		}
		eventually(t, f, "[default/web/h1-web CRITICAL]", 5*time.Second)
		third.Abandon()

		// Restart after the lease has expired.
		pass(time.Minute)
		c.set("10.0.0.1:8080", registry.StatusPassing)
		fourth := start(t, f, c, cfg)
		eventually(t, f, "[default/web/h1-web PASSING]", 2*time.Second)
		if f.grants != 2 {
			t.Fatalf("%d leases", f.grants)
		}
		if err := fourth.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		data, err := os.ReadFile(cfg.Lease.File)
		if err != nil || strings.Contains(string(data), "lease") || !strings.Contains(string(data), `"owner":"h1"`) {
			t.Fatalf("%s, %v", data, err)
		}
	})
}

func TestForeignOrCorruptLeaseFile(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "lease.json")
	if err := os.WriteFile(path, []byte(`{"lease":"7b","epoch":5,"owner":"h2"}`), 0o600); err != nil {
		t.Fatal(err)
	}
	f, m, err := openLeaseFile(path, "h1", discard)
	if err != nil || m != (leaseState{}) {
		t.Fatalf("%+v, %v", m, err)
	}
	f.close()
	f, m, err = openLeaseFile(path, "h2", discard)
	if err != nil || m.id() != 0x7b || m.Epoch != 5 {
		t.Fatalf("%+v, %v", m, err)
	}
	f.close()
	for _, garbage := range []string{`garbage`, `{"lease":"7b or so","epoch":5,"owner":"h1"}`} {
		if err := os.WriteFile(path, []byte(garbage), 0o600); err != nil {
			t.Fatal(err)
		}
		f, m, err := openLeaseFile(path, "h1", discard)
		if kept, _ := os.ReadFile(path + ".damaged"); err != nil || m != (leaseState{}) || string(kept) != garbage {
			t.Fatalf("%s: got %+v, %v; set aside: %q", garbage, m, err, kept)
		}
		f.close()
	}
	if _, _, err := openLeaseFile(filepath.Join(dir, "no", "such"), "h1", discard); !errors.Is(err, ErrLeaseFile) {
		t.Fatalf("got %v", err)
	}
}
