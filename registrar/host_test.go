package registrar

import (
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
)

// startForHost starts a registrar as the agent does, and returns a function that returns its lease.
func startForHost(t *testing.T, f *fake, cfg Config) (*Registrar, func() hostrecord.Lease) {
	var lease atomic.Pointer[hostrecord.Lease]
	r, err := Open(t.Context(), cfg, Options{Store: f, OnLease: func(l hostrecord.Lease) { lease.Store(&l) }})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(r.Abandon)
	synctest.Wait()
	return r, func() hostrecord.Lease { return *lease.Load() }
}

func TestSpareLeaseIsHeldAndTakesTheFirstService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, cfg := newFake(), config(t, "node: {name: h1, addr: 10.0.0.1}\nservices: []")
		cfg.Lease.File = filepath.Join(t.TempDir(), "lease.json")
		r, lease := startForHost(t, f, cfg)
		spare := lease().ID
		pass(5 * time.Minute)
		if spare == 0 || lease().ID != spare || lease().Addr != "10.0.0.1" || r.Status().Lease != 0 {
			t.Fatalf("lease %x, then %+v; status %+v", spare, lease(), r.Status())
		}
		cfg.Services = config(t, "services: [{name: web, ports: {http: 80}}]").Services
		if err := r.Reload(cfg); err != nil {
			t.Fatal(err)
		}
		pass(time.Second)
		if r.Status().Lease != spare || len(r.Status().Registered) != 1 {
			t.Fatalf("status %+v", r.Status())
		}
		r.Abandon()
		if _, lease = startForHost(t, f, cfg); lease().ID != spare {
			t.Errorf("the next process has the lease %x, want %x", lease().ID, spare)
		}
	})
}

func TestSpareLeaseDoesNotMakeAnOutageAnError(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r, lease := startForHost(t, f, config(t, "node: {name: h1, addr: 10.0.0.1}\nservices: []"))
		first := lease().ID
		f.set(func(f *fake) { f.down = true })
		pass(time.Minute)
		if !lease().Failing || !r.Status().Ready {
			t.Errorf("lease %+v, status %+v", lease(), r.Status())
		}
		f.set(func(f *fake) { f.down = false })
		pass(15 * time.Second)
		if lease().Failing || lease().ID == first || lease().ID == 0 {
			t.Errorf("lease %+v after the outage", lease())
		}
		f.set(func(f *fake) { f.down = true })
		began := time.Now()
		if drainErr, closeErr := r.Drain(t.Context()), r.Close(t.Context()); drainErr != nil || closeErr != nil || time.Since(began) > 0 {
			t.Errorf("Drain: %v; Close: %v; after %v", drainErr, closeErr, time.Since(began))
		}
	})
}
