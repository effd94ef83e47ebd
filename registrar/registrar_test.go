package registrar

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

// checks is a fake prober with a status per target.
type checks struct {
	mu sync.Mutex
	by map[string]registry.Status
}

func (c *checks) set(target string, s registry.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.by == nil {
		c.by = map[string]registry.Status{}
	}
	c.by[target] = s
}

func (c *checks) probe(_ context.Context, ch registry.Check) probe.Result {
	c.mu.Lock()
	defer c.mu.Unlock()
	if s := c.by[ch.Target]; s != registry.StatusUnknown {
		return probe.Result{Status: s, Output: "it is " + s.String()}
	}
	return probe.Result{Status: registry.StatusCritical, Output: "refused"}
}

func config(t *testing.T, yaml string) Config {
	t.Helper()
	c, err := Parse([]byte(yaml))
	if err != nil {
		t.Fatal(err)
	}
	return c
}

const plainConfig = `
node: {name: h1, addr: 10.0.0.1}
services:
  - {name: web, ports: {http: 8080}}
  - {name: db, ports: {pg: 5432}, tags: [primary]}
`

const checkedConfig = `
node: {name: h1, addr: 10.0.0.1}
drain: {delay: 10s}
services:
  - name: web
    ports: {http: 8080}
    checks: [{tcp: http, interval: 1s}]
`

func start(t *testing.T, f *fake, c *checks, cfg Config) *Registrar {
	t.Helper()
	return startInBatch(t, f, c, cfg, nil)
}

func startInBatch(t *testing.T, f *fake, c *checks, cfg Config, onBatch func(done func())) *Registrar {
	t.Helper()
	var mu sync.Mutex
	rnd := rand.New(rand.NewPCG(1, 2))
	r, err := Open(t.Context(), cfg, Options{Store: f, Probe: c.probe, OnBatch: onBatch, Random: func() float64 {
		mu.Lock()
		defer mu.Unlock()
		return rnd.Float64()
	}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = r.Close(context.WithoutCancel(t.Context())) })
	return r
}

// pass advances the synctest clock and waits until all goroutines block, so that the test can read
// the fake store's fields.
func pass(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// eventually waits until the store's content equals want, and returns the time taken. It fails the
// test if the wait exceeds the parameter "within".
func eventually(t *testing.T, f *fake, want string, within time.Duration) time.Duration {
	t.Helper()
	began := time.Now()
	for {
		synctest.Wait()
		if f.view() == want {
			return time.Since(began)
		}
		if time.Since(began) > within {
			t.Fatalf("after %v the store shows %s, want %s", within, f.view(), want)
		}
		pass(50 * time.Millisecond)
	}
}

const bothUp = "[default/db/h1-db PASSING default/web/h1-web PASSING]"

func TestServicesWithoutChecksAreRegisteredAtOnceUnderOneLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, plainConfig))
		eventually(t, f, bothUp, 0)
		if f.writes != 1 || f.grants != 1 {
			t.Fatalf("%d writes, %d leases", f.writes, f.grants)
		}
		rec := f.snapshot()[registry.Ref{NS: "default", Svc: "db", ID: "h1-db"}]
		if rec.Instance.Owner != "h1" || rec.Instance.Epoch == 0 || rec.Instance.Tags[0] != "primary" || rec.Instance.Endpoints[0].Addr != "10.0.0.1" {
			t.Fatalf("stored %+v", rec.Instance)
		}
		pass(10 * time.Minute)
		if f.writes != 1 || f.grants != 1 || f.view() != bothUp {
			t.Fatalf("after ten quiet minutes: %d writes, %d leases, %s", f.writes, f.grants, f.view())
		}
		for i := 1; i < len(f.renewals); i++ {
			if gap := f.renewals[i].Sub(f.renewals[i-1]); gap < 9*time.Second || gap > 11*time.Second {
				t.Fatalf("renewed after %v", gap)
			}
		}
		if s := r.Status(); !s.Ready || len(s.Registered) != 2 {
			t.Fatalf("status %+v", s)
		}
		if err := r.Close(t.Context()); err != nil {
			t.Fatal(err)
		}
		if len(f.recs) != 0 || len(f.leases) != 0 {
			t.Fatalf("left behind: %v %v", f.recs, f.leases)
		}
		if err := r.Close(t.Context()); err != nil {
			t.Fatalf("closing again: %v", err)
		}
	})
}

func TestStartingReasonIsStoredAndHealthIsWrittenOnlyOnTransitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		r := start(t, f, c, config(t, checkedConfig))
		web := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
		pass(time.Minute)
		if h := f.snapshot()[web].Health; f.view() != "[default/web/h1-web STARTING]" || f.writes != 2 || h.Reason != "waiting for the health check to pass for the first time: refused" {
			t.Fatalf("%s, %d writes, %+v", f.view(), f.writes, h)
		}
		if s := r.Status(); s.Ready || fmt.Sprint(s.Pending) != "[default/web/h1-web]" || len(s.Registered) > 0 {
			t.Fatalf("status %+v", s)
		}
		f.set(func(f *fake) { f.writes, f.health = 0, nil })
		c.set("10.0.0.1:8080", registry.StatusPassing)
		eventually(t, f, "[default/web/h1-web PASSING]", time.Second)
		pass(time.Minute)
		if f.writes != 1 {
			t.Fatalf("%d writes", f.writes)
		}
		c.set("10.0.0.1:8080", registry.StatusCritical)
		// The check fails after the number of consecutive failed probes given by its "fall"
		// setting. There is one probe per interval.
		eventually(t, f, "[default/web/h1-web CRITICAL]", 3*time.Second+100*time.Millisecond)
		pass(time.Minute)
		c.set("10.0.0.1:8080", registry.StatusWarning)
		eventually(t, f, "[default/web/h1-web WARNING]", 2*time.Second+100*time.Millisecond)
		if f.writes != 3 || fmt.Sprint(f.health) != "[h1-web=CRITICAL h1-web=WARNING]" {
			t.Fatalf("%d writes, %v", f.writes, f.health)
		}
		h := f.snapshot()[web].Health
		if h.Transitions != 2 || h.Checks["tcp"] != registry.StatusWarning ||
			h.Reason != "tcp: it is WARNING" || h.SinceUnixMS == 0 {
			t.Fatalf("health %+v", h)
		}
	})
}

func TestHealthIsWrittenAtMostOnceASecond(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		cfg := config(t, strings.Replace(checkedConfig, "interval: 1s", "interval: 100ms, rise: 1, fall: 1", 1))
		start(t, f, c, cfg)
		c.set("10.0.0.1:8080", registry.StatusPassing)
		eventually(t, f, "[default/web/h1-web PASSING]", time.Second)
		for i := range 100 { // flaps every 100 ms for 10 s
			c.set("10.0.0.1:8080", []registry.Status{registry.StatusCritical, registry.StatusPassing}[i%2])
			pass(100 * time.Millisecond)
		}
		if n := len(f.health); n > 11 {
			t.Fatalf("%d writes in ten seconds", n)
		}
		c.set("10.0.0.1:8080", registry.StatusPassing)
		eventually(t, f, "[default/web/h1-web PASSING]", 1200*time.Millisecond)
	})
}

func TestDrainComesBeforeDeregistration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		c.set("10.0.0.1:8080", registry.StatusPassing)
		r := start(t, f, c, config(t, checkedConfig))
		eventually(t, f, "[default/web/h1-web PASSING]", 2*time.Second)
		began := time.Now()
		done := make(chan error, 1)
		go func() { done <- r.Drain(t.Context()) }()
		synctest.Wait()
		if f.view() != "[default/web/h1-web DRAINING]" {
			t.Fatalf("while draining: %s", f.view())
		}
		// a failing check does not cancel the drain
		c.set("10.0.0.1:8080", registry.StatusCritical)
		if err := <-done; err != nil || time.Since(began) != 10*time.Second {
			t.Fatalf("%v after %v", err, time.Since(began))
		}
		if f.view() != "[default/web/h1-web DRAINING]" {
			t.Fatalf("before closing: %s", f.view())
		}
		over, cancel := context.WithCancel(t.Context())
		cancel()
		if err := r.Close(over); err != nil || f.view() != "[]" {
			t.Fatalf("%v, %s", err, f.view())
		}
	})
}

func TestDrainStopsOnCancelOrUnreachableStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, plainConfig))
		eventually(t, f, bothUp, 0)
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(2*time.Second, cancel)
		began := time.Now()
		if err := r.Drain(ctx); !errors.Is(err, context.Canceled) || time.Since(began) != 2*time.Second {
			t.Fatalf("%v after %v", err, time.Since(began))
		}
		f.set(func(f *fake) { f.down = true })
		if err := r.Close(t.Context()); !errors.Is(err, errDown) {
			t.Fatalf("got %v", err)
		}
		if err := r.Drain(t.Context()); !errors.Is(err, ErrClosed) {
			t.Fatalf("got %v", err)
		}
	})
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		f.down = true
		r := start(t, f, &checks{}, config(t, plainConfig))
		began := time.Now()
		if err := r.Drain(t.Context()); !errors.Is(err, ErrStoreAway) || time.Since(began) != storeTimeout {
			t.Fatalf("%v after %v", err, time.Since(began))
		}
	})
}

func TestOlderRegistrarReclaimsInstancesWhenNewerExits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		c.set("10.0.0.1:8080", registry.StatusPassing)
		first := start(t, f, c, config(t, checkedConfig))
		eventually(t, f, "[default/web/h1-web PASSING]", 2*time.Second)
		lease := first.Status().Lease

		// The instance must keep receiving traffic when a newer registrar starts and its check
		// fails.
		sick := start(t, f, &checks{}, config(t, checkedConfig))
		pass(time.Minute)
		web := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
		if s := sick.Status(); f.snapshot()[web].Lease != lease || fmt.Sprint(s.Pending) != "[default/web/h1-web]" || len(s.Blocked) > 0 {
			t.Fatalf("%s, %+v", f.view(), s)
		}
		if err := sick.Close(t.Context()); err != nil {
			t.Fatal(err)
		}

		second := start(t, f, c, config(t, checkedConfig))
		pass(10 * time.Second)
		writes := f.writes
		pass(time.Minute)
		if f.writes != writes {
			t.Fatalf("the registrars keep overwriting each other: %d writes", f.writes-writes)
		}
		if s := first.Status(); f.snapshot()[web].Lease == lease || fmt.Sprint(s.Blocked) != "[default/web/h1-web]" {
			t.Fatalf("%s, %+v", f.view(), s)
		}
		if err := second.Close(t.Context()); err != nil || f.view() != "[]" {
			t.Fatalf("%v, %s", err, f.view())
		}
		eventually(t, f, "[default/web/h1-web PASSING]", DefaultTTL/3)
	})
}

func TestReloadAppliesChangesAndKeepsLease(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, plainConfig))
		eventually(t, f, bothUp, 0)
		next := config(t, strings.Replace(plainConfig, "name: db", "name: cache", 1))
		if err := r.Reload(next); err != nil {
			t.Fatal(err)
		}
		eventually(t, f, "[default/cache/h1-cache PASSING default/web/h1-web PASSING]", 0)
		if f.grants != 1 {
			t.Fatalf("%d leases", f.grants)
		}
		before := f.writes
		bad := config(t, plainConfig)
		bad.Services[0].Name = "-not-a-label"
		if err := r.Reload(bad); !errors.Is(err, ErrConfig) {
			t.Fatalf("got %v", err)
		}
		other := config(t, plainConfig)
		other.Lease.TTL = time.Minute
		if err := r.Reload(other); !errors.Is(err, ErrRestart) || !strings.Contains(err.Error(), "lease") {
			t.Fatalf("got %v", err)
		}
		pass(5 * time.Minute)
		if f.writes != before || f.view() != "[default/cache/h1-cache PASSING default/web/h1-web PASSING]" {
			t.Fatalf("a refused reload changed something: %s", f.view())
		}
	})
}

func TestTagWithCommaLogsWarning(t *testing.T) {
	for tag, warned := range map[string]bool{"v2": false, "v1,v2": true, "traefik.http.routers.web.middlewares=a,b": false} {
		var log strings.Builder
		r := Registrar{logger: slog.New(slog.NewTextHandler(&log, nil))}
		r.warnAboutCommaTags(Config{Services: []ServiceConfig{{Name: "web", Tags: []string{tag}}}})
		if strings.Contains(log.String(), tag) != warned {
			t.Errorf("%s: the log says %q", tag, log.String())
		}
	}
}

func TestAnInstanceOfAnotherOwnerIsLeftAloneAndTheOthersAreRegistered(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		web := registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}
		f.recs[web] = registry.Record{
			Ref: web, Rev: 1, Instance: registry.Instance{ID: "h1-web", NS: "default", Svc: "web", Owner: "h9"},
		}
		r := start(t, f, &checks{}, config(t, plainConfig))
		eventually(t, f, bothUp, 0)
		if s := r.Status(); s.Ready || fmt.Sprint(s.Blocked) != "[default/web/h1-web]" || fmt.Sprint(s.Registered) != "[default/db/h1-db]" {
			t.Fatalf("status %+v", s)
		}
		pass(5 * time.Minute)
		if f.snapshot()[web].Instance.Owner != "h9" {
			t.Fatal("the other owner's instance was taken over")
		}
		f.set(func(f *fake) { delete(f.recs, web) })
		pass(70 * time.Second)
		if s := r.Status(); !s.Ready || f.snapshot()[web].Instance.Owner != "h1" {
			t.Fatalf("status %+v", s)
		}
	})
}

func TestRegistrationWaitsForAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		cfg := config(t, strings.Replace(plainConfig, "10.0.0.1", "iface:nosuch0", 1))
		r := start(t, f, &checks{}, cfg)
		pass(time.Minute)
		if s := r.Status(); f.view() != "[]" || !strings.Contains(s.Error, "nosuch0") || len(s.Pending) != 2 {
			t.Fatalf("%s, %+v", f.view(), s)
		}
		fixed := config(t, plainConfig)
		if err := r.Reload(fixed); err != nil {
			t.Fatal(err)
		}
		eventually(t, f, bothUp, time.Second)
		// Losing the address does not deregister the instance.
		if err := r.Reload(cfg); err != nil {
			t.Fatal(err)
		}
		pass(time.Minute)
		if f.view() != bothUp {
			t.Fatalf("deregistered: %s", f.view())
		}
	})
}

func TestAPIReportsToTTLChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, `
node: {name: h1, addr: 10.0.0.1}
services:
  - {name: web, ports: {http: 80}, checks: [{ttl: 10s, id: self}]}
  - {name: job, ports: {http: 81}, checks: [{ttl: 10s, id: self}, {tcp: http}]}
`))
		api := r.API()
		ask := func(method, path string, header ...string) (int, string) {
			req := httptest.NewRequest(method, path, strings.NewReader("said so"))
			for _, h := range header {
				req.Header.Set(h, "x")
			}
			w := httptest.NewRecorder()
			api.ServeHTTP(w, req)
			synctest.Wait()
			return w.Code, w.Body.String()
		}
		synctest.Wait()
		for _, c := range []struct {
			method, path string
			header       []string
			want         int
		}{
			{"PUT", "/v1/pass/self", nil, http.StatusConflict}, // ambiguous between two services
			{"PUT", "/v1/pass/h1-web/self", nil, http.StatusNoContent},
			{"POST", "/v1/pass/default/web/h1-web/self", nil, http.StatusNoContent},
			{"PUT", "/v1/pass/tcp", nil, http.StatusConflict}, // not a ttl check
			{"PUT", "/v1/pass/nosuch", nil, http.StatusNotFound},
			{"GET", "/v1/pass/self", nil, http.StatusMethodNotAllowed},
			{"PUT", "/v1/maybe/self", nil, http.StatusNotFound},
			{"PUT", "/v1/pass/h1-web/self", []string{"Origin"}, http.StatusForbidden},
			{"GET", "/ready", nil, http.StatusServiceUnavailable},
		} {
			if code, body := ask(c.method, c.path, c.header...); code != c.want {
				t.Errorf("%s %s: %d %s, want %d", c.method, c.path, code, body, c.want)
			}
		}
		eventually(t, f, "[default/job/h1-job STARTING default/web/h1-web PASSING]", 0)
		if code, body := ask("GET", "/v1/status"); code != 200 || !strings.Contains(body, `"output": "said so"`) || !strings.Contains(body, `"default/job/h1-job"`) {
			t.Errorf("%d %s", code, body)
		}
		pass(2 * time.Second)
		if code, body := ask("PUT", "/v1/warn/h1-web/self"); code != 204 {
			t.Errorf("%d %s", code, body)
		}
		eventually(t, f, "[default/job/h1-job STARTING default/web/h1-web WARNING]", 0)
		eventually(t, f, "[default/job/h1-job STARTING default/web/h1-web CRITICAL]", 11*time.Second)
	})
}

func TestReadyEndpointGivesReason(t *testing.T) {
	for want, s := range map[string]Status{
		"draining":                  {Draining: true},
		"boom":                      {Error: "boom"},
		"held by another registrar": {Blocked: []string{"a"}},
		"for the first time: a, b":  {Pending: []string{"a", "b"}},
		"a check is critical":       {},
	} {
		if got := s.notReadyReason(); !strings.Contains(got, want) {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
