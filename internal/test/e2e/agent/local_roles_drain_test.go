package agent

import (
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestAnEnrolledAgentDrainsASidecarThatNamesNoNode(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	c.Run(t, "host-group grant shop --local-role shop")
	harness.Start(t, program.NewOutput(), h.Dir, nil, harness.Muster, "registrar", "run", "--endpoints", h.Etcd,
		"--data-dir", t.TempDir(), "--name=web", "--id=beside", "--addr=10.0.0.8", "--port=80", "--drain-delay=0s")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7", "10.0.0.8")

	h.Control(t, "drain")
	harness.AwaitAddresses(t, h.DNS, harness.WebName)
	harness.WantText(t, c.Ctl(t, "node", "resume", "h1"), "muster agent drain --cancel")
	c.Run(t, "node drain h1 --for 1h", "node resume h1")
	h.Control(t, "drain", "--cancel")
	harness.AwaitAddresses(t, h.DNS, harness.WebName, "10.0.0.7", "10.0.0.8")
}
