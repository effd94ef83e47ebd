package programs

import (
	"flag"
	"fmt"
	"runtime"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/base/retry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk"
)

var (
	crowd  = flag.Int("programs", 0, "run TestOnlyDeadProgramsOfACrowdBecomeSuspect with this many programs")
	starve = flag.Duration("starve", time.Minute, "how long that test starves the CPUs")
)

// Each program has its own client and connections. They share a few processes, to save memory.
func TestOnlyDeadProgramsOfACrowdBecomeSuspect(t *testing.T) {
	if *crowd == 0 {
		t.Skip("run `make programs`")
	}
	if !cluster.Sandbox(t, "-test.v", fmt.Sprint("-programs=", *crowd), "-starve="+starve.String()) {
		return
	}
	const agentHost, gatewayHost, remoteHost, doomedHost = 1, 2, 3, 4
	w := cluster.NewWire(t, 1, 5)
	c := cluster.New(t, muster, w.Addr(0), 1, "--allow-insecure", "--heartbeat-interval=100", "--election-timeout=1000")
	c.StartAll(t)
	member, local, gateway := c.Members[0].Client, "127.0.0.1:3379", w.Addr(gatewayHost)+":3379"
	o := observe(t, sdk.Config{Endpoints: []string{member}})
	startAgent(t, "agent", local, w.Enter(agentHost), "--endpoints="+member)
	startAgent(t, "gateway", gateway, w.Enter(gatewayHost), "--endpoints="+member, "--allow-insecure")

	const few = 5
	relayed, remote := *crowd*2/5, *crowd/5
	startPrograms(t, "direct", *crowd-relayed-remote, at(member))
	startPrograms(t, "relayed", relayed, at(local), w.Enter(agentHost)...)
	startPrograms(t, "remote", remote, at(gateway), w.Enter(remoteHost)...)
	startPrograms(t, "doomed-direct", few, at(member), w.Enter(doomedHost)...)
	startPrograms(t, "doomed-remote", few, at(gateway), w.Enter(doomedHost)...)
	victims := []*cluster.Daemon{
		startPrograms(t, "killed-direct", few, at(member)),
		startPrograms(t, "killed-relayed", few, at(local), w.Enter(agentHost)...),
		startPrograms(t, "killed-remote", few, at(gateway), w.Enter(remoteHost)...),
	}

	var spinners []*cluster.Daemon
	for range 4 * runtime.NumCPU() {
		spinners = append(spinners, start(t, "spinner", nil, "sh", "-c", "while :; do :; done"))
	}
	retry.Sleep(t.Context(), *starve)
	for _, d := range spinners {
		d.Kill()
	}
	o.wantSpared(t, "")
	t.Logf("%d programs ran for %v beside %d busy processes", *crowd, *starve, len(spinners))

	want := func(prefix string, n int, limit time.Duration, event func()) {
		began := time.Now()
		event()
		took := o.await(t, prefix, n).Sub(began)
		t.Logf("%d %s programs were suspect after %.1f s", n, prefix, took.Seconds())
		if took > limit {
			t.Errorf("want at most %v", limit)
		}
	}
	want("killed", len(victims)*few, 1500*time.Millisecond, func() {
		for _, d := range victims {
			d.Kill()
		}
	})
	want("doomed", 2*few, 6*time.Second, func() { w.Unplug(doomedHost) })

	// The gateway's host dies too. Its programs' leases last at least another 10 s.
	want("relayed", relayed, 6*time.Second, func() {
		w.Unplug(gatewayHost)
		w.Unplug(agentHost)
	})
	retry.Sleep(t.Context(), 2*time.Second)
	o.wantSpared(t, "remote")
	o.wantSpared(t, "direct")
}
