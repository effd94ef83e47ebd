package overload

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func TestOverloadShowsInTheMetricsTheLogAndTheDoctor(t *testing.T) {
	m := harness.StartOverloadedMember(t)
	harness.Eventually(t, "leases are paused", func() bool {
		return harness.Metric(t, m, "muster_server_overloaded") == 1 &&
			harness.Metric(t, m, "muster_leases_paused_seconds_total") > 0
	})
	harness.Eventually(t, "doctor reports it", func() bool {
		r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+m.Client, "doctor")
		return strings.Contains(r.Stdout, "m1 is overloaded")
	})
	harness.WantText(t, m.Log(), "many hosts are waiting")
}
