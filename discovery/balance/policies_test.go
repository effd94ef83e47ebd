package balance_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/registry"
)

// A layout says which hosts should answer.
type layout struct {
	priorities []int
	// usual answer while all is well, and spare while a is down.
	usual, spare string
}

func layoutsOf(policy string) map[string]layout {
	equal := layout{[]int{1, 1, 1}, "abc", "bc"}
	if policy == "ring" || policy == "maglev" {
		equal.usual, equal.spare = "a", "b"
	}
	return map[string]layout{"equal": equal, "ranked": {[]int{1, 2, 3}, "a", "b"}}
}

// Both protocols are held to the same expectations. The host a is the slowest to connect.
func TestPoliciesChooseAlikeOverHTTPAndGRPC(t *testing.T) {
	events := map[string]func(*world, layout){
		"first call": testFirstCall, "reconnection": testReconnection, "restart": testCrashAndRestart,
	}
	for _, timeout := range []time.Duration{200 * ms, 5 * time.Second} {
		for when, connected := range map[string]bool{"before": false, "after": true} {
			events[fmt.Sprintf("no power %s connecting, %v", when, timeout)] = func(w *world, l layout) {
				w.timeout = timeout
				testPowerLoss(w, l, connected)
			}
		}
	}

	for _, policy := range registry.LBPolicies {
		for name, l := range layoutsOf(policy) {
			for event, test := range events {
				for _, protocol := range protocols {
					t.Run(strings.Join([]string{policy, name, event, protocol}, "/"), func(t *testing.T) {
						t.Parallel()
						inWorld(t, protocol, policy, func(w *world) {
							w.key = keyOfA
							w.register(l.priorities...)
							test(w, l)
						})
					})
				}
			}
		}
	}
}

// sample returns the number of calls that makes each of the given hosts answer. Even a host that p2c
// takes for slow gets a ninth of the calls, so it is missed in one of 10^10 samples.
func sample(hosts string) int {
	if len(hosts) == 1 {
		return 20
	}
	return 200
}

func testFirstCall(w *world, l layout) {
	w.expectOnly("from the first call", w.calls(sample(l.usual), ms), l.usual)
	if w.protocol == "grpc" && len(l.usual) > 1 && w.delayed > 0 {
		w.Errorf("%d calls waited, although an equal instance was ready", w.delayed)
	}
}

func testReconnection(w *world, l layout) {
	w.options = []grpc.DialOption{grpc.WithIdleTimeout(time.Second)}
	w.a.crash()
	w.a.maxAge = 100 * ms
	w.a.start()
	w.expectOnly("while connections are recycled", w.calls(sample(l.usual), 20*ms), l.usual)

	w.web.CloseIdleConnections()
	<-time.After(3 * time.Second)
	w.expectOnly("after idleness", w.calls(sample(l.usual), 2*ms), l.usual)
}

func testCrashAndRestart(w *world, l layout) {
	w.calls(10, 10*ms)
	w.a.crash()
	began := time.Now()
	w.call(w.timeout)
	if took := time.Since(began); took > slowDial+5*ms {
		w.Errorf("a refused connection delayed a call by %v", took)
	}
	// Ejections and gRPC's backoff grow meanwhile.
	w.expectOnly("after the crash", w.calls(80, 500*ms), l.spare)

	w.a.restart()
	if len(l.usual) > 1 {
		<-time.After(10 * time.Second) // slow start
	}
	w.expectOnly("after the restart", w.calls(sample(l.usual), ms), l.usual)
}

// testPowerLoss makes calls for 15 s, not counting their own time. A dead host that is sent calls
// costs five until it is ejected, and one more when it is tried again.
func testPowerLoss(w *world, l layout, connected bool) {
	if connected {
		w.calls(10, 10*ms)
	}
	w.a.off.Store(true)
	w.delayed = 0
	got := w.calls(60, 250*ms)
	w.Logf("%d lost, %d delayed", strings.Count(got, lost), w.delayed)

	maxLost, maxDelayed := 6, 6
	if w.protocol == "grpc" && !connected {
		maxLost, maxDelayed = 0, 0
		if len(l.usual) == 1 {
			maxDelayed = 1
		}
	}
	if strings.Count(got, lost) > maxLost || w.delayed > maxDelayed {
		w.Errorf("got %s with %d delayed, want at most %d lost and %d delayed", got, w.delayed, maxLost, maxDelayed)
	}
	w.expectOnly("without power", strings.ReplaceAll(got, lost, ""), l.spare)

	w.a.restart()
	if len(l.usual) == 1 {
		w.expectOnly("with power again", w.calls(10, ms), l.usual)
	}
}
