package e2e

import (
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

func TestLearnersSnapshotNeedsItsClustersQuorum(t *testing.T) {
	t.Parallel()
	voter := newMember(t, "voter", "--unsafe-no-fsync")
	voter.Args = append(voter.Args, cluster.InitialCluster(voter.Member))
	voter.Start(t)
	// Its client port serves no health probes.
	learner := newMember(t, "learner", "--unsafe-no-fsync", "--listen-client-http-urls=http://"+freePort(t))
	mustCtl(t, voter.Client, "member", "add", "learner", "--learner", "--peer-urls", learner.URL(learner.Peer))
	learner.Args = append(learner.Args,
		cluster.InitialCluster(voter.Member, learner.Member), "--initial-cluster-state=existing")
	learner.Start(t)

	file := filepath.Join(t.TempDir(), "daily.db")
	mustCtl(t, voter.Client, "put", "order", "acknowledged")
	mustCtl(t, learner.Client, "snapshot", "save", file)
	wantText(t, string(read(t, file)), "acknowledged")

	voter.Kill()
	r := runProgram(t, nil, "", muster, "ctl", "--endpoints", learner.Client, "snapshot", "save", file)
	wantText(t, r.stderr, "no snapshot was saved", "--without-quorum")
	mustCtl(t, learner.Client, "snapshot", "save", "--without-quorum", file)
}
