package e2e

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

func TestAnEnrolledAgentDrainsASidecarThatNamesNoNode(t *testing.T) {
	t.Parallel()
	c, h := startShop(t)
	c.run(t, "host-group grant shop --local-role shop")
	start(t, program.NewOutput(), h.dir, nil, muster, "registrar", "run", "--endpoints", h.etcd,
		"--data-dir", t.TempDir(), "--name=web", "--id=beside", "--addr=10.0.0.8", "--port=80", "--drain-delay=0s")
	awaitAddresses(t, h.dns, webName, "10.0.0.7", "10.0.0.8")

	h.control(t, "drain")
	awaitAddresses(t, h.dns, webName)
	wantText(t, c.Ctl(t, "node", "resume", "h1"), "muster agent drain --cancel")
	c.run(t, "node drain h1 --for 1h", "node resume h1")
	h.control(t, "drain", "--cancel")
	awaitAddresses(t, h.dns, webName, "10.0.0.7", "10.0.0.8")
}
