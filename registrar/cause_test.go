package registrar

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/internal/protocol/removal"
	"github.com/musterhq/muster/internal/registry"
)

func TestARebootExcusesOnlyTheProgramsThatEndedWithIt(t *testing.T) {
	before, after := registry.Ref{ID: "before"}, registry.Ref{ID: "after"}
	a := &reconciler{rebooted: true, crashes: map[registry.Ref]crashReport{before: {inherited: true}, after: {}}}
	for ref, want := range map[registry.Ref]removal.Cause{before: removal.Deregistered, after: removal.Crashed} {
		if got := a.removalCause(ref, time.Now()); got != want {
			t.Errorf("%s: got the cause %d, want %d", ref.ID, got, want)
		}
	}
}

func TestAFailedStartWaitsForTheStore(t *testing.T) {
	web := config(t, bareConfig+"services: [{name: web}]").Services
	for name, c := range map[string]struct {
		before func(*Registrar)
		puts   int
	}{
		"never stored": {before: func(r *Registrar) {}, puts: 1},
		"the previous run is stored as draining": {puts: 1, before: func(r *Registrar) {
			draining := web[0]
			draining.Draining = true
			noError(t, r.Set("a", []ServiceConfig{draining}))
		}},
		"already stored": {before: func(r *Registrar) { noError(t, r.Set("a", web)) }},
		"in maintenance": {before: func(r *Registrar) {
			noError(t, r.SetMaintenance(map[registry.Ref]string{web[0].ref("h1"): ""}))
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newStrictStore()
			r := s.open(t, "", "{name: db}")
			c.before(r)
			pass(time.Second)
			setDown := func(down bool) { s.mu.Lock(); s.down = down; s.mu.Unlock() }

			setDown(true)
			noError(t, r.SetAfterFailedStart("a", nil, nil, web))
			pass(3 * time.Second)
			setDown(false)
			pass(15 * time.Second)
			eventually(t, s.fake, shown("db PASSING"), 0)
			if got := s.logged("has crashed"); got != c.puts {
				t.Errorf("%s: stored %d times, want %d", name, got, c.puts)
			}
		})
	}
}
