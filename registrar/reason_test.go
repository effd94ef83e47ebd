package registrar

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
)

func TestStoredOutputFollowsAFailingCheckAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var body atomic.Value
		body.Store("")
		f := newFake()
		cfg := config(t, strings.Replace(checkedConfig, "tcp: http", "http: /, hide_body: false", 1))
		r, err := Open(t.Context(), cfg, Options{Store: f, Probe: func(context.Context, registry.Check) probe.Result {
			if body.Load() == "" {
				return probe.Result{Status: registry.StatusPassing, Output: "200 from web\nconfidential"}
			}
			return probe.Result{
				Status: registry.StatusCritical, Output: "503 from web\n" + strings.ReplaceAll(fmt.Sprint(body.Load()),
					"NOW", time.Now().Format(time.RFC3339)),
			}
		}})
		if err != nil {
			t.Fatal(err)
		}
		defer func() { _ = r.Close(context.WithoutCancel(t.Context())) }()
		var since int64
		// respond sets the body, and checks the stored output and the number of writes after d.
		respond := func(with string, d time.Duration, want string, maxWrites int) {
			t.Helper()
			f.set(func(f *fake) { f.writes = 0 })
			body.Store(with)
			pass(d)
			h := f.snapshot()[registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}].Health
			if since == 0 {
				since = h.SinceUnixMS
			}
			if !strings.HasPrefix(h.Reason, "http: 503 from web: "+want) || len(h.Reason) > maxBodyReason || f.writes > maxWrites || h.SinceUnixMS != since || h.Transitions != 1 {
				t.Fatalf("after %v of %.40q: %d writes, %+v; want at most %d writes, %q, since %d", d, with, f.writes, h, maxWrites, want, since)
			}
		}
		pass(5 * time.Second)
		respond("{\n  \"db\": \"locked\"\n}\n", time.Minute, `{ "db": "locked" }`, 1)
		respond("disk is full", 1100*time.Millisecond, "disk is full", 1)
		respond(strings.Repeat("long ", 500), 3*time.Second, "long long", 1)
		respond("failed at NOW", time.Hour, "failed at 2000", 9)
		respond("failed at NOW", 3*time.Hour, "failed at 2000", 3)
		respond("no certificate", 1100*time.Millisecond, "no certificate", 1)
		respond("no certificate", time.Hour, "no certificate", 0)
		respond("", time.Second, "no certificate", 0) // one good result does not change the status
	})
}

func TestBodyOfAFailingResponseStaysOnItsHostByDefault(t *testing.T) {
	const page = "no database"
	for _, c := range []struct {
		field          string
		stored, logged bool
	}{
		{"", false, true},
		{", hide_body: false", true, true},
		{", hide_body: true", false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			var log bytes.Buffer
			f := newFake()
			cfg := config(t, strings.Replace(checkedConfig, "tcp: http", "http: /"+c.field, 1))
			r, err := Open(t.Context(), cfg, Options{
				Store: f, Logger: slog.New(slog.NewTextHandler(&log, nil)),
				Probe: func(context.Context, registry.Check) probe.Result {
					return probe.Result{Status: registry.StatusCritical, Output: "500 from http://web/\n" + page}
				},
			})
			noError(t, err)
			pass(10 * time.Second)
			reason := f.snapshot()[registry.Ref{NS: "default", Svc: "web", ID: "h1-web"}].Health.Reason
			noError(t, r.Close(t.Context()))

			if !strings.Contains(reason, "500 from http://web/") || strings.Contains(reason, page) != c.stored {
				t.Errorf("with %q, the stored reason is %q", c.field, reason)
			}
			if strings.Contains(log.String(), page) != c.logged {
				t.Errorf("with %q, the log is:\n%s", c.field, &log)
			}
		})
	}
}

func TestHideBodyMayBeFalseForAnyKindOfCheck(t *testing.T) {
	cfg := config(t, strings.Replace(checkedConfig, "tcp: http", "tcp: http, hide_body: false", 1))
	if o := cfg.Services[0].Checks[0].options(); o != nil {
		t.Errorf("got the options %+v, want none", o)
	}
}

func TestReasonThatKeepsChangingIsStoredEveryFiveMinutes(t *testing.T) {
	var l reasonLimiter
	began, last, changes := time.Unix(1e9, 0), "", []int{}
	for second := range 1200 {
		h := registry.Health{
			Status: registry.StatusCritical, Reason: string([]byte{'a' + byte(second%26), 'a' + byte(second/26%26)}),
		}
		if reason, _ := l.limit(h, false, false, began.Add(time.Duration(second)*time.Second)); reason != last {
			last, changes = reason, append(changes, second)
		}
	}
	if got, want := fmt.Sprint(changes), "[0 1 3 7 15 31 63 127 255 511 811 1111]"; got != want {
		t.Errorf("the reason changed at %s, want %s", got, want)
	}
}

func TestReasonIsShortenedForAFullStoreUntilTheStatusChanges(t *testing.T) {
	var l reasonLimiter
	h := registry.Health{Status: registry.StatusCritical, Reason: strings.Repeat("x", maxBodyReason)}
	check := func(want int) {
		t.Helper()
		if reason, due := l.limit(h, false, false, time.Unix(1e9, 0)); len(reason) != want || !due.IsZero() {
			t.Errorf("got %d bytes and a retry at %v, want %d bytes and no retry", len(reason), due, want)
		}
	}
	check(maxBodyReason)
	l.short = true
	check(registry.MaxReason)
	h.Status = registry.StatusWarning
	check(maxBodyReason)
}

func TestOnlyTrustedHTTPChecksThatAskForItStoreMoreThanOneLine(t *testing.T) {
	store := &registry.CheckOptions{StoreBody: true}
	failed := probe.State{
		Status: registry.StatusCritical, Last: registry.StatusCritical,
		At: time.Unix(1e9, 0), Output: "fir\x07st\nsecond",
	}
	for _, c := range []struct {
		check registry.Check
		want  string
	}{
		{registry.Check{Kind: registry.CheckHTTP}, "first"},
		{registry.Check{Kind: registry.CheckHTTP, Options: &registry.CheckOptions{}}, "first"},
		{registry.Check{Kind: registry.CheckHTTP, Options: store}, "first: second"},
		{registry.Check{Kind: registry.CheckHTTP, Options: store, Confined: true}, "first"},
		{registry.Check{Kind: registry.CheckExec}, "first"},
		{registry.Check{Kind: registry.CheckTTL}, "first"},
	} {
		var v checkSummary
		v.describeFailure("id", c.check, failed)
		if v.output != c.want {
			t.Errorf("%+v: got %q, want %q", c.check, v.output, c.want)
		}
	}
}

func TestChangedCheckReplacesTheReasonAtOnce(t *testing.T) {
	in := registry.Instance{NS: "default", Svc: "web", ID: "a"}
	trackers, now := map[registry.Ref]*healthTracker{}, time.Unix(1e9, 0)
	reason := func(hide bool, output string) string {
		check := registry.Check{Kind: registry.CheckHTTP, Options: &registry.CheckOptions{StoreBody: !hide}}
		st := probe.State{Status: registry.StatusCritical}
		if output != "" {
			st.Last, st.At, st.Decided, st.Output = st.Status, now, true, output
		}
		defs := map[registry.Ref]definition{in.Ref(): {instance: in, checks: map[string]registry.Check{"http": check}}}
		states := map[probe.Key]probe.State{{Instance: in.Ref(), Check: "http"}: st}
		return computeDesired(defs, states, map[registry.Ref]bool{in.Ref(): true},
			trackers, false, 1, now)[in.Ref()].health.Reason
	}
	for i, step := range []struct {
		hide         bool
		output, want string
	}{
		{false, "503\none", "http: 503: one"},
		{false, "503\ntwo", "http: 503: two"},
		{false, "503\nthree", "http: 503: two"},
		{true, "503\nthree", "http: 503"}, // the result of the earlier definition
		{false, "", "http: no result yet"},
		{false, "503\nfour", "http: 503: four"},
	} {
		if got := reason(step.hide, step.output); got != step.want {
			t.Errorf("step %d: got %q, want %q", i, got, step.want)
		}
	}
}

func TestWordingIsComparedUpToTheCut(t *testing.T) {
	medium, long := strings.Repeat("all is up, ", 35), strings.Repeat("request abc1 failed, ", 40)
	for _, c := range []struct {
		a, b string
		same bool
	}{
		{"1 " + medium + "locked", "22 " + medium + "locked", true},
		{"1 " + medium + "locked", "2 " + medium + "full", false},
		{"1 " + medium, "2 " + medium + "full", false},
		{"1 " + medium + "locked " + long, "2 " + medium + "full " + long, false},
		{"503 from web", "500 from web", false},
	} {
		if a, b := probe.Clip(c.a, maxBodyReason), probe.Clip(c.b, maxBodyReason); sameWording(a, b) != c.same || sameWording(b, a) != c.same {
			t.Errorf("%q and %q: want %v", a, b, c.same)
		}
	}
	for digits := 1; digits < 30; digits++ {
		if !sameWording(probe.Clip("1 "+long, maxBodyReason), probe.Clip(strings.Repeat("2", digits)+" "+long, maxBodyReason)) {
			t.Errorf("a number of %d digits changes the wording", digits)
		}
	}
}

func TestStartingPrefixDoesNotShortenTheOutput(t *testing.T) {
	output := strings.Repeat("x", 2*registry.MaxReason)
	v := checkSummary{health: registry.Health{Status: registry.StatusCritical}}
	v.describeFailure("tcp", registry.Check{Kind: registry.CheckTCP}, probe.State{Output: output})
	var w desiredRecord
	new(healthTracker).apply(&w, v, false, time.Unix(1e9, 0))
	if want := startingPrefix + output[:registry.MaxReason]; w.health.Reason != want {
		t.Errorf("got %q, want %q", w.health.Reason, want)
	}
}
