package recovery

import (
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestLearnersSnapshotNeedsItsClustersQuorum(t *testing.T) {
	slot.Parallel(t)
	voter := harness.NewMember(t, "voter", "--unsafe-no-fsync")
	voter.Args = append(voter.Args, cluster.InitialCluster(voter.Member))
	voter.Start(t)
	// Its client port serves no health probes.
	learner := harness.NewMember(t, "learner", "--unsafe-no-fsync",
		"--listen-client-http-urls=http://"+harness.FreePort(t))
	harness.MustCtl(t, voter.Client, "member", "add", "learner", "--learner", "--peer-urls", learner.URL(learner.Peer))
	learner.Args = append(learner.Args,
		cluster.InitialCluster(voter.Member, learner.Member), "--initial-cluster-state=existing")
	learner.Start(t)

	file := filepath.Join(t.TempDir(), "daily.db")
	harness.MustCtl(t, voter.Client, "put", "order", "acknowledged")
	harness.MustCtl(t, learner.Client, "snapshot", "save", file)
	harness.WantText(t, string(harness.Read(t, file)), "acknowledged")

	voter.Kill()
	r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints", learner.Client, "snapshot", "save", file)
	harness.WantText(t, r.Stderr, "no snapshot was saved", "--without-quorum")
	harness.MustCtl(t, learner.Client, "snapshot", "save", "--without-quorum", file)
}
