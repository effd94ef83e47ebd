package balance_test

import (
	"strings"
	"testing"
	"time"
)

func TestCrashLoopStopsCostingCallsUntilItIsRepaired(t *testing.T) {
	for _, protocol := range protocols {
		for _, policy := range []string{"p2c", "rr"} {
			for _, deregisters := range []bool{false, true} {
				inWorld(t, protocol, policy, func(w *world) {
					w.a.dialTime = ms
					w.register(1, 1, 1)
					var got string
					for range 12 { // each process serves for a second, and fails for another
						if deregisters {
							w.write("inst web/a -")
						}
						w.a.restart()
						got += w.calls(50, 20*ms)
						w.a.failing.Store(true)
						got += w.calls(50, 20*ms)
						w.a.failing.Store(false)
					}
					n := strings.Count(got, lost)
					w.Logf("%s over %s, deregisters %t: lost %d of %d", policy, protocol, deregisters, n, len(got))
					if n > 15 {
						w.Errorf("lost %d calls, want at most five for each of three processes", n)
					}

					w.a.restart()
					<-time.After(5 * time.Second)
					if got := w.calls(200, 10*ms); !strings.Contains(got, "a") {
						w.Errorf("5 to 7 s after the repair: got %s, want calls to a", got)
					}
				})
			}
		}
	}
}

func TestRepeatedRegistrationsDoNotProlongAProbationForever(t *testing.T) {
	inWorld(t, "http", "", func(w *world) {
		w.write("inst web/b %s", w.b.addr)
		var got string
		for lease := range 20 {
			w.a.failing.Store(lease < 4)
			w.write(`inst web/a %s lease=%d {"priority": 1}`, w.a.addr, lease+1)
			got = w.calls(10, 100*ms)
		}
		w.expectOnly("15 s after the recovery", got, "a")
	})
}
