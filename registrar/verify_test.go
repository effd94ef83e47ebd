package registrar

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

func TestVerifyFailsOnlyIfAChangeBreaksWhatPassed(t *testing.T) {
	const bad = "checks: [{http: /bad}]"
	for name, c := range map[string]struct{ before, after, want string }{
		"no change":          {goodCheck, goodCheck, ""},
		"another good path":  {goodCheck, "checks: [{http: /good2}]", ""},
		"a ttl check":        {goodCheck, "checks: [{ttl: 1h}]", ""},
		"no checks":          {goodCheck, "checks: []", ""},
		"a new instance":     {goodCheck, goodCheck + "}, {name: web, id: b, ports: {http: 81}, " + bad, ""},
		"it failed before":   {bad, "checks: [{http: /worse}, {tcp: http}]", ""},
		"a wrong path":       {goodCheck, bad, "no good"},
		"initially passing":  {goodCheck, "checks: [{http: /bad, initial: passing, fall: 9}]", "no good"},
		"a renamed check":    {goodCheck, "checks: [{http: /bad, id: other}]", "other: no good"},
		"a renamed instance": {goodCheck, "id: other, " + bad, "no good"},
		"the first check":    {"checks: []", bad, "no good"},
		"a timeout":          {goodCheck, "checks: [{http: /slow}]", "no good"},
		"no result in time":  {goodCheck, "checks: [{http: /slow, interval: 2m, timeout: 1m}]", "no result"},
	} {
		synctest.Test(t, func(t *testing.T) {
			r, _ := runWeb(t, c.before)
			ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
			defer cancel()

			for attempt := range 2 {
				noError(t, r.Reload(webWith(t, c.after)))
				got := errorText(r.VerifyChecks(ctx))
				if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
					t.Errorf("%s, attempt %d: got %q, want %q", name, attempt, got, c.want)
				}
			}

			pass(verifyWindow + time.Second)
			noError(t, r.Reload(webWith(t, c.after)))
			noError(t, r.VerifyChecks(t.Context()))
		})
	}
}

func TestVerifyCoversNodeChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r, _ := runWeb(t, goodCheck)
		addWrongNodeCheck(t, r)
		if err := r.VerifyChecks(t.Context()); err == nil {
			t.Error("a failing node check was verified")
		}
	})
}

func TestVerifyCoversAnApplicationThatHasJustBeenRestarted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var stopped atomic.Bool
		check := func(ctx context.Context, c registry.Check) probe.Result {
			if stopped.Load() {
				return (&probe.Prober{Dial: refuse}).Probe(ctx, c)
			}
			return probe.Result{Status: registry.StatusPassing}
		}
		f := newFake()
		r, err := Open(t.Context(), webWith(t, "checks: [{tcp: http}]"), Options{Store: f, Probe: check})
		noError(t, err)
		defer r.Abandon()
		pass(time.Minute)

		stopped.Store(true)
		eventually(t, f, shown("web CRITICAL"), 15*time.Second)
		noError(t, r.Reload(webWith(t, "checks: [{tcp: '10.0.0.1:81'}]")))
		if err := r.VerifyChecks(t.Context()); err == nil {
			t.Error("a failing check was verified")
		}
	})
}

func TestVerifyReloadWaitsWhileConnectionsAreRefused(t *testing.T) {
	const timeout = 30 * time.Second
	for name, c := range map[string]struct {
		listensAfter time.Duration
		then         registry.Status
		want         string
	}{
		"a slow start":   {4 * time.Second, registry.StatusPassing, ""},
		"a wrong answer": {4 * time.Second, registry.StatusCritical, "answered"},
		"a wrong port":   {time.Hour, registry.StatusPassing, "refused"},
	} {
		synctest.Test(t, func(t *testing.T) {
			reloadAt := time.Now().Add(time.Minute)
			check := func(ctx context.Context, check registry.Check) probe.Result {
				switch {
				case !strings.HasSuffix(check.Target, ":81"):
					return probe.Result{Status: registry.StatusPassing}
				case time.Since(reloadAt) < c.listensAfter:
					return (&probe.Prober{Dial: refuse}).Probe(ctx, check)
				}
				return probe.Result{Status: c.then, Output: "answered"}
			}
			r, err := Open(t.Context(), webWith(t, "checks: [{tcp: http}]"), Options{Store: newFake(), Probe: check})
			noError(t, err)
			defer r.Abandon()
			pass(time.Minute)

			noError(t, r.Reload(webWith(t, "checks: [{tcp: '10.0.0.1:81'}]")))
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			got := errorText(r.VerifyReload(ctx))
			if (got == "") != (c.want == "") || !strings.Contains(got, c.want) {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
			if timedOut := ctx.Err() != nil; timedOut != (c.listensAfter > timeout) {
				t.Errorf("%s: returned after %v", name, time.Since(reloadAt))
			}
		})
	}
}

func TestVerifyReloadFailsIfTheClusterRefusesAChangedService(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newStrictStore()
		s.denied = []string{"old", "container", "file"}
		r := s.open(t, "", "{name: old}, {name: web}")
		verify := func(services, want string) {
			t.Helper()
			noError(t, r.Reload(config(t, bareConfig+"services: [{name: old}, "+services+"]")))
			got := errorText(r.VerifyReload(t.Context(), "files"))
			if (got == "") != (want == "") || !strings.Contains(got, want) {
				t.Errorf("%s: got %q, want %q", services, got, want)
			}
		}
		set(t, r, "docker", "{name: container}")
		verify("{name: web, tags: [a]}", "")

		s.change(func() { s.refused["web"] = sdk.ErrNoSpace })
		verify("{name: web, tags: [b]}", "default/web/h1-web cannot be stored")
		pass(time.Minute)
		verify("{name: web, tags: [b]}", "default/web/h1-web cannot be stored")
		s.change(func() { clear(s.refused) })
		verify("{name: web, tags: [b]}", "")

		set(t, r, "files", "{name: file}")
		verify("{name: web, tags: [b]}", "default/file/h1-file cannot be stored")
		pass(verifyWindow + time.Second)
		verify("{name: web, tags: [b]}", "")

		s.mu.Lock()
		s.down = true
		s.mu.Unlock()
		noError(t, r.Reload(config(t, bareConfig+"services: [{name: web}]")))
		if err := r.VerifyReload(t.Context()); !errors.Is(err, ErrStoreAway) {
			t.Errorf("without a cluster: got %v", err)
		}
	})
}
