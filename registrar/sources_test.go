package registrar

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/registry"
)

const bareConfig = "node: {name: h1, addr: 10.0.0.1}\n"

func services(t *testing.T, text string) (list []ServiceConfig) {
	t.Helper()
	v, err := yamlfile.Parse([]byte("[" + text + "]"))
	if err = errors.Join(err, v.Decode(&list)); err != nil {
		t.Fatal(err)
	}
	return list
}

func set(t *testing.T, r *Registrar, source, text string) {
	t.Helper()
	if err := r.Set(source, services(t, text)); err != nil {
		t.Fatal(err)
	}
}

// shown returns the expected view of the store for services on node h1. Each argument has the form
// "web PASSING".
func shown(all ...string) string {
	for i, s := range all {
		all[i] = "default/" + strings.Fields(s)[0] + "/h1-" + s
	}
	return fmt.Sprint(all)
}

// throughout fails the test unless the store shows want for the whole duration d.
func throughout(t *testing.T, f *fake, want string, d time.Duration) {
	t.Helper()
	for range d / (50 * time.Millisecond) {
		synctest.Wait()
		if f.view() != want {
			t.Fatalf("the store shows %s, want %s", f.view(), want)
		}
		pass(50 * time.Millisecond)
	}
}

func TestEachSourceChangesOnlyItsOwnInstances(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, bareConfig))
		pass(time.Hour)
		if f.grants != 0 {
			t.Fatal("a registrar without services took a lease")
		}
		set(t, r, "a", "{name: web}")
		set(t, r, "b", "{name: db}")
		for _, clash := range []string{"{name: new}, {name: web}", "{name: new}, {name: new}"} {
			if err := r.Set("b", services(t, clash)); !errors.Is(err, ErrDuplicate) {
				t.Errorf("%s: got %v", clash, err)
			}
		}
		eventually(t, f, shown("db PASSING", "web PASSING"), 0)
		set(t, r, "a", "")
		eventually(t, f, shown("db PASSING"), 0)
	})
}

func TestRestartChangesNothingUntilSourcesAndChecksReport(t *testing.T) {
	const late = `{name: ill, checks: [{tcp: "10.0.0.1:81", initial: passing, interval: 1s}]},
		{name: job, checks: [{ttl: 1m, initial: passing}]}, {name: proxy, checks: [{alias: web}]}, {name: web, checks: [{tcp: "10.0.0.1:80"}]}`
	synctest.Test(t, func(t *testing.T) {
		f, c, cfg := newFake(), &checks{}, config(t, bareConfig)
		cfg.Lease.File = filepath.Join(t.TempDir(), "lease")
		c.set("10.0.0.1:80", registry.StatusPassing)
		r := start(t, f, c, cfg)
		set(t, r, "late", late)
		set(t, r, "never", "{name: gone}")
		before := shown("gone PASSING", "ill CRITICAL", "job PASSING", "proxy PASSING", "web PASSING")
		eventually(t, f, before, 10*time.Second)

		r.Abandon()
		r = start(t, f, c, cfg)
		throughout(t, f, before, 20*time.Second)
		set(t, r, "late", late)
		throughout(t, f, before, 29*time.Second)
		eventually(t, f, shown("ill CRITICAL", "job CRITICAL", "proxy PASSING", "web PASSING"), 25*time.Second)

		r.Abandon()
		r = start(t, f, c, cfg)
		if err := r.Drain(t.Context()); err != nil {
			t.Fatal(err)
		}
		eventually(t, f, shown("ill DRAINING", "job DRAINING", "proxy DRAINING", "web DRAINING"), 0)
		r.Undrain()
		set(t, r, "late", "{name: web}")
		eventually(t, f, shown("web PASSING"), 0)
	})
}

func TestAChangedCheckTakesNothingOutOfTrafficBeforeItHasRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		c.set("10.0.0.1:80", registry.StatusPassing)
		r := start(t, f, c, config(t, bareConfig))
		set(t, r, "a", `{name: web, checks: [{tcp: "10.0.0.1:80"}]}`)
		eventually(t, f, shown("web PASSING"), time.Second)
		set(t, r, "a", `{name: web, checks: [{tcp: "10.0.0.1:80", interval: 3s}]}`)
		throughout(t, f, shown("web PASSING"), 5*time.Second)
		set(t, r, "a", `{name: web, checks: [{tcp: "10.0.0.1:81"}]}`)
		throughout(t, f, shown("web PASSING"), 9*time.Second)
		eventually(t, f, shown("web CRITICAL"), 14*time.Second)
	})
}

func TestALongFailureDeregistersUntilRecoveryAndAnAliasFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, c := newFake(), &checks{}
		r := start(t, f, c, config(t, bareConfig))
		set(t, r, "a", `{name: db, deregister_after: 1m, checks: [{tcp: "10.0.0.1:80", interval: 1s}]}, {name: proxy, checks: [{alias: db}]}`)
		for range 2 {
			c.set("10.0.0.1:80", registry.StatusPassing)
			eventually(t, f, shown("db PASSING", "proxy PASSING"), 5*time.Second)
			c.set("10.0.0.1:80", registry.StatusCritical)
			pass(5 * time.Second)
			throughout(t, f, shown("db CRITICAL", "proxy CRITICAL"), 50*time.Second)
			eventually(t, f, shown("proxy CRITICAL"), 20*time.Second)
			if !r.Services()[0].Lapsed {
				t.Error("db is not listed as lapsed")
			}
		}
	})
}

func TestFlapIsDampedAndRewritesNoSibling(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFake()
		r := start(t, f, &checks{}, config(t, bareConfig))
		const both = "{name: db, checks: [{ttl: 1h, initial: passing}]}, {name: web, checks: [{ttl: 1h, damp: 1m}]}"
		report := func(s registry.Status) {
			set(t, r, "a", both)
			r.Report(probe.Key{Instance: registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}, Check: "ttl"}, s, "")
			pass(10 * time.Second)
		}
		for range 100 {
			report(registry.StatusPassing)
			report(registry.StatusCritical)
		}
		if db := f.snapshot()[registry.Ref{NS: "default", Svc: "db", ID: "h1-db"}]; db.Rev != 1 || len(f.health) != 5 {
			t.Errorf("db is at revision %d; health writes: %v", db.Rev, f.health)
		}
		for range 7 {
			eventually(t, f, shown("db PASSING", "web CRITICAL"), 0)
			report(registry.StatusPassing)
		}
		eventually(t, f, shown("db PASSING", "web PASSING"), 0)
	})
}

func TestAnUntrustedCheckReachesOnlyItsOwnInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := start(t, newFake(), &checks{}, config(t, bareConfig))
		const far = "203.0.113.9"
		for _, c := range []struct {
			addr, check string
			needs       Trust
		}{
			{"", `http: /up`, TrustNone},
			{"", `http: "http://localhost:81/"`, TrustNone},
			{"10.0.0.1", `tcp: "127.0.0.1:80"`, TrustNone},
			{far, `grpc: "203.0.113.9:81/a"`, TrustNone},
			{"", `http: "http://203.0.113.9/"`, TrustLocal},
			{"", `udp: "db.example:53"`, TrustLocal},
			{"", `grpc: "203.0.113.9:80/10.0.0.1:80"`, TrustLocal},
			{far, `tcp: "127.0.0.1:80"`, TrustLocal},
			{far, `http: "http://:80/"`, TrustLocal},
			{"", `http: /up, tls: {ca: ca.pem}`, TrustLocal},
			{"169.254.7.7", `http: /up`, TrustLocal}, // Vet does not connect to the address
			{"", `exec: ["true"]`, TrustRoot},
		} {
			s := services(t, fmt.Sprintf("{name: web, addr: %q, ports: {http: 80}, checks: [{%s}]}", c.addr, c.check))[0]
			for s.Trust = range TrustRoot + 1 {
				if _, err := r.Vet("a", s); s.Trust < c.needs && !errors.Is(err, ErrForbidden) || s.Trust >= c.needs && err != nil {
					t.Errorf("%+v with trust %d: got %v", c, s.Trust, err)
				}
			}
		}
		set(t, r, "a", "{name: web, ports: {http: 80}, checks: [{http: /}]}")
		if !r.Services()[0].Checks[0].Check.Confined {
			t.Error("the check is not confined when it runs")
		}
	})
}
