package agent

import (
	"fmt"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// awaitAnonymous waits until each port of an agent serves or refuses a local program without
// credentials.
func awaitAnonymous(h *cluster.Host, served bool) {
	for _, command := range []string{
		"curl -sS 127.0.0.1:8521/v1/services/web", "curl -sS 127.0.0.1:8500/v1/catalog/service/web", "muster ctl get /muster/v1/inst/ --prefix",
	} {
		want := harness.Either(served, "10.0.0.11", `authentication required\|ACL not found\|user name is empty`)
		h.Await(fmt.Sprintf("%s 2>&1 | tee /dev/stderr | grep -q '%s'", command, want))
	}
}

func TestRemoteCallersGetNoLocalRoles(t *testing.T) {
	slot.Parallel(t)
	cluster.WithProduction(t, func(p *cluster.Production) {
		h1 := p.Host("h1")
		p.Host("laptop").Run("muster ctl role add lookup --for metrics; muster ctl host-group grant fleet --local-role lookup")
		harness.ListenEverywhere(h1)
		awaitAnonymous(h1, true)
		for _, from := range []*cluster.Host{h1, p.Host("h2")} {
			harness.RequireOutput(t, from, "curl -sS 10.0.0.11:8500/v1/catalog/service/web", true, "ACL not found")
		}
	})
}
