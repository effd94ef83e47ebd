package clients

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/configrecord"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

func TestScriptsNameTheirOwnInstancesAndTheirSidecars(t *testing.T) {
	slot.Parallel(t)
	forEachReaderScript(t, func(r readerScript) {
		await := func(want string) {
			cluster.Eventually(r.T, 30*time.Second, 20*time.Millisecond, "the reader names "+want, func() bool {
				return slices.ContainsFunc(r.reports(), func(kv sdk.KV) bool {
					report, _ := configrecord.ParseReport(kv.Value)
					return report.Instances == want
				})
			})
		}

		r.put("rate", "1")
		r.env = append(r.env, "MUSTER_KEYS="+r.memberURL)
		sidecar := r.start(r.agentURL, harness.Muster, "registrar", "run", "--endpoints", r.memberURL,
			"--data-dir", r.TempDir(), "--name=job", "--worker", "--node=h2", "--drain-delay=0s",
			"--", r.program, strings.Replace(r.file, "reader", "owner", 1), "rate")
		defer sidecar.Terminate(r.T, time.Minute) // its command would outlive SIGKILL
		await("job.default/h2-job web.default/h1-web-checked web/leased")
		r.put("rate", "2")
		await("job.default/h2-job")
	})
}
