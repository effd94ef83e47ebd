package balance_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
)

func TestOnlyARestartEndsAnEjection(t *testing.T) {
	const (
		record  = "inst web/a 10.0.0.1:80 "
		started = record + `{"priority": 1, "start_unix_ms": 5, "epoch": 1}`
		byHTTP  = record + `lease=1 {"priority": 1}`
		checks  = "key health/default/web/a "
	)
	for name, c := range map[string]struct {
		steps []string // the first is the registration before the ejection
		want  string
	}{
		"restart":           {[]string{started, record + `lease=2 {"priority": 1, "start_unix_ms": 6}`}, "a"},
		"clock set back":    {[]string{started, record + `lease=2 {"priority": 1, "start_unix_ms": 4}`}, "a"},
		"new ID":            {[]string{started, `inst web/z 10.0.0.1:80 {"priority": 1, "start_unix_ms": 6}`}, "a"},
		"restart over HTTP": {[]string{byHTTP, record + `lease=2 {"priority": 1}`}, "a"},
		"restart under an agent": {[]string{
			started, checks + `{"status": "CRITICAL", "checks": {"tcp": "CRITICAL"}}`,
			checks + `{"status": "PASSING", "checks": {"tcp": "PASSING"}}`,
		}, "a"},

		"agent's restart":  {[]string{started, record + `{"priority": 1, "start_unix_ms": 5, "epoch": 2}`}, "b"},
		"new session":      {[]string{started, record + `lease=2 {"priority": 1, "start_unix_ms": 5}`}, "b"},
		"update over HTTP": {[]string{byHTTP, record + `lease=1 tags=v2 {"priority": 1}`}, "b"},
		"health report":    {[]string{started, "health web/a WARNING", "health web/a PASSING"}, "b"},
		"critical report":  {[]string{started, "health web/a CRITICAL", "health web/a PASSING"}, "b"},
		"report to a ttl check": {[]string{
			started, checks + `{"status": "CRITICAL", "checks": {"ttl": "CRITICAL", "tcp": "PASSING"}}`,
			checks + `{"status": "PASSING", "checks": {"ttl": "PASSING", "tcp": "PASSING"}}`,
		}, "b"},
		"warning check": {[]string{
			started, checks + `{"status": "WARNING", "checks": {"tcp": "WARNING"}}`,
			checks + `{"status": "PASSING", "checks": {"tcp": "PASSING"}}`,
		}, "b"},
	} {
		for _, protocol := range protocols {
			t.Run(name+"/"+protocol, func(t *testing.T) {
				inWorld(t, protocol, "", func(w *world) {
					w.write("%s", c.steps[0])
					w.write("inst web/b %s", w.b.addr)
					w.ejectA()
					for _, step := range c.steps[1:] {
						w.write("%s", step)
					}
					w.expectOnly("afterwards", w.calls(5, ms), c.want)
					<-time.After(10 * time.Second)
					w.expectOnly("when the ejection is over", w.calls(5, ms), "a")
				})
			})
		}
	}
}

// ejectA makes the primary a fail until it is ejected, and then repairs it.
func (w *world) ejectA() {
	w.Helper()
	w.a.failing.Store(true)
	if got, want := w.calls(6, ms), strings.Repeat(lost, 5)+"b"; got != want {
		w.Fatalf("while a is failing: got %s, want %s", got, want)
	}
	w.a.failing.Store(false)
}

func TestAnnouncementEndsAnEjectionButItsReportsDoNot(t *testing.T) {
	inWorld(t, "http", "", func(w *world) {
		announce := func() *discovery.Announcement {
			at := []discovery.Endpoint{{Addr: "10.0.0.1", Port: 80}}
			in := discovery.Instance{Svc: "web", Priority: 1, Endpoints: at}
			a, err := discovery.Announce(w.Context(), w.client, in)
			w.check(err)
			synctest.Wait()
			return a
		}
		first := announce()
		defer first.Close(w.Context())
		w.write("inst web/b %s", w.b.addr)
		w.ejectA()
		for _, s := range []discovery.Status{discovery.StatusCritical, discovery.StatusPassing} {
			w.check(first.Report(w.Context(), s, ""))
			synctest.Wait()
			w.expectOnly("after a report", w.calls(2, ms), "b")
		}

		defer announce().Close(w.Context())
		w.expectOnly("after a restart", w.calls(2, ms), "a")
	})
}

func TestCallsToAPredecessorDoNotEjectItsSuccessor(t *testing.T) {
	for _, protocol := range protocols {
		inWorld(t, protocol, "", func(w *world) {
			w.register(1, 2)
			w.call(0)
			w.a.off.Store(true)
			var calls sync.WaitGroup
			for range 10 {
				calls.Go(func() { w.call(time.Second) })
			}
			<-time.After(500 * ms)
			w.a.restart()
			calls.Wait()
			w.expectOnly(protocol, w.calls(5, ms), "a")
		})
	}
}

func TestRestartEndsTheAvoidanceOfADataCentre(t *testing.T) {
	inWorld(t, "http", "", func(w *world) {
		w.failOver()
		w.a.crash()
		w.expectOnly("after the crash", w.calls(2, time.Second), "b")
		w.a.start()
		w.write("health eu:web/a PASSING")
		w.expectOnly("after a report", w.calls(2, ms), "b")
		w.write(`inst eu:web/a %s {"start_unix_ms": 2}`, w.a.addr)
		w.expectOnly("after the restart", w.calls(2, ms), "a")
	})
}

func TestNewLeaseEndsGRPCBackoffButSparesAHealthyInstance(t *testing.T) {
	inWorld(t, "grpc", "rr", func(w *world) {
		w.write("inst web/a %s lease=1", w.a.addr)
		w.write("inst web/b %s", w.b.addr)
		w.calls(4, slowDial)
		w.write("inst web/a %s lease=2", w.a.addr)
		if got := w.calls(10, 0); strings.Count(got, "a") != 5 {
			w.Errorf("after a repeated registration: got %s, want half for a", got)
		}

		w.a.crash()
		w.write("inst web/b -")
		<-time.After(time.Minute)
		w.a.start()
		w.write("inst web/a %s lease=3", w.a.addr)
		w.expectCall(0, "a", slowDial)
	})
}

func TestCrashLoopGetsLessThanItsShare(t *testing.T) {
	const restarts, callsEach = 10, 24
	for _, policy := range registry.LBPolicies {
		for _, protocol := range protocols {
			inWorld(t, protocol, policy, func(w *world) {
				w.a.dialTime = ms
				w.register(1, 1, 1)
				w.call(0)
				var got string
				for range restarts {
					w.a.restart()
					got += w.calls(callsEach, 20*ms)
				}
				// In slow start, a expects 11 calls. A full share is 80.
				if n := strings.Count(got, "a"); n > len(got)/6 {
					w.Errorf("%s over %s: a got %d of %d calls", policy, protocol, n, len(got))
				}
			})
		}
	}
}

func TestABrokenPrimaryInACrashLoopCostsFewCalls(t *testing.T) {
	for _, protocol := range protocols {
		for _, pause := range []time.Duration{50 * ms, time.Second} {
			inWorld(t, protocol, "", func(w *world) {
				w.register(1, 2)
				var got string
				for range 20 {
					w.a.restart()
					w.a.failing.Store(true)
					got += w.calls(int(2*time.Second/pause), pause)
				}
				// Five calls eject it, one more after each pardon, and one in every 10 s.
				if n := strings.Count(got, lost); n > 11 {
					w.Errorf("%s, a call every %v: lost %d of %d calls", protocol, pause, n, len(got))
				}

				w.a.restart()
				<-time.After(10 * time.Second)
				w.expectOnly("after the repair", w.calls(12, time.Second), "a")
				w.ejectA() // takes five failures again
				w.a.restart()
				w.ejectA()
			})
		}
	}
}

func TestOnlyShortLivesUseUpThePardons(t *testing.T) {
	for life, want := range map[time.Duration]string{time.Second: "aabaaab", 11 * time.Second: "aaaaaaa"} {
		inWorld(t, "http", "", func(w *world) {
			w.register(1, 2)
			w.calls(2, life)
			var got string // who answers first after each restart
			for range len(want) {
				w.ejectA()
				w.a.restart()
				got += w.calls(1, life)
				if strings.HasSuffix(got, "b") {
					<-time.After(10 * time.Second)
					w.calls(2, 10*time.Second) // a long life ends the loop
				}
				w.expectOnly("before it fails again", w.calls(1, ms), "a")
			}
			if got != want {
				w.Errorf("with lives of %v: got %s, want %s", life, got, want)
			}
		})
	}
}

func TestARequestDialsALimitedNumberOfRefusingInstances(t *testing.T) {
	inWorld(t, "http", "", func(w *world) {
		for i := range 40 {
			h := &host{world: w, name: fmt.Sprint("h", i), addr: fmt.Sprintf("10.0.1.%d:80", i), dialTime: ms}
			w.more = append(w.more, h)
			h.start()
			h.crash()
			h.register()
		}

		w.calls(50, ms)
		began := time.Now()
		w.call(0)
		if time.Since(began) > 16*ms {
			w.Errorf("a request dialed for %v, at 1 ms for each instance", time.Since(began))
		}
	})
}

// An agent's checks can miss a short restart, which then leaves no trace in the registry.
func TestAnUnnoticedRestartGetsCallsWithinSeconds(t *testing.T) {
	for _, protocol := range protocols {
		inWorld(t, protocol, "", func(w *world) {
			w.register(1, 2)
			for range 4 {
				w.expectOnly(protocol+", while a runs", w.calls(5, ms), "a")
				w.a.crash()
				w.expectOnly(protocol+", while a is down", w.calls(8, 20*ms), "b")
				w.a.start()
				<-time.After(1500 * ms)
			}
		})
	}
}

func TestInstancesThatKeepRefusingUseUpNoAttempts(t *testing.T) {
	inWorld(t, "http", "", func(w *world) {
		for _, h := range w.hosts() {
			h.crash()
		}
		w.register(1, 1, 1)
		w.expectOnly("at first", w.calls(1, ms), lost)

		standby := &host{world: w, name: "d", addr: "10.0.0.4:80", priority: 2, dialTime: ms}
		w.more = append(w.more, standby)
		standby.start()
		defer standby.crash()
		standby.register()
		w.expectOnly("with a standby", w.calls(20, 500*ms), "d")
	})
}
