package recovery

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/archive"
	"github.com/musterhq/muster/core/archive/source"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// nextEntries returns the entries of the next batch that has any.
func nextEntries(t *testing.T, s *source.Stream) []archive.Entry {
	t.Helper()
	for {
		if b := harness.Must[source.Batch](t)(s.Next()); len(b.Entries) > 0 {
			return b.Entries
		}
	}
}

func TestLearnerServesBackupsWithoutAQuorum(t *testing.T) {
	slot.Parallel(t)
	voter, learner := harness.NewMember(t, "voter", "--unsafe-no-fsync"),
		harness.NewMember(t, "learner", "--unsafe-no-fsync")
	voter.Args = append(voter.Args, cluster.InitialCluster(voter.Member))
	voter.Start(t)
	ctx, cl, fromLearner := harness.Within(t, harness.WaitTimeout), harness.Connect(t, voter.Client),
		harness.DialPlain(t, learner.Client)
	harness.Put(t, cl, "k", "before the learner joined")
	log := harness.Must[*source.Stream](t)(source.Follow(ctx, harness.DialPlain(t, voter.Client), archive.Anchor{}))
	old := nextEntries(t, log)[0].Anchor()

	if _, err := cl.MemberAddAsLearner(ctx, []string{learner.URL(learner.Peer)}); err != nil {
		t.Fatal(err)
	}
	learner.Args = append(learner.Args, cluster.InitialCluster(voter.Member, learner.Member), "--initial-cluster-state=existing")
	learner.Start(t)
	// The learner received a checkpoint, so its log starts later than the voter's.
	if _, err := source.Follow(ctx, fromLearner, old); !errors.Is(err, source.ErrReleased) {
		t.Errorf("an entry from before the learner's checkpoint: %v", err)
	}

	write := func(value string) archive.Entry {
		harness.Put(t, cl, "k", value)
		for {
			for _, e := range nextEntries(t, log) {
				if bytes.Contains(e.Data, []byte(value)) {
					return e
				}
			}
		}
	}
	anchor, last := write("the anchor").Anchor(), write("the last write")
	harness.Eventually(t, "the learner applies the last write", func() bool {
		status, err := pb.NewMaintenanceClient(fromLearner).Status(ctx, &pb.StatusRequest{})
		return err == nil && status.RaftAppliedIndex >= last.Index
	})
	voter.Signal(t, syscall.SIGKILL)
	log = harness.Must[*source.Stream](t)(source.Follow(ctx, fromLearner, anchor))
	var entries []archive.Entry
	for anchor.Index+uint64(len(entries)) < last.Index {
		entries = append(entries, nextEntries(t, log)...)
	}
	if got := entries[last.Index-anchor.Index-1]; got.Anchor() != last.Anchor() {
		t.Errorf("the learner sent %+v, and the voter %+v", got, last)
	}

	var base bytes.Buffer
	info := harness.Must[source.BaseInfo](t)(source.Base(ctx, fromLearner, last.Anchor(), &base))

	t.Run("etcd restores the base", func(t *testing.T) { checkEtcdRestores(t, &base, info) })
}

// checkEtcdRestores uses Debian's etcdctl, because version 3.6 removed these commands.
func checkEtcdRestores(t *testing.T, base *bytes.Buffer, info source.BaseInfo) {
	dir, etcdctl := t.TempDir(), prereq.OldEtcdctl(t)
	file := filepath.Join(dir, "base.db")
	if err := os.WriteFile(file, base.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	r := harness.RunProgram(t, nil, "", etcdctl, "snapshot", "status", file, "-w", "json")
	if !strings.Contains(r.Stdout, fmt.Sprintf(`"revision":%d,`, info.Revision)) {
		t.Errorf("etcdctl does not find revision %d in the base: %+v", info.Revision, r)
	}
	r = harness.RunProgram(t, nil, "", etcdctl, "snapshot", "restore", file, "--data-dir", filepath.Join(dir, "etcd"))
	if r.Code != 0 {
		t.Errorf("etcdctl cannot restore the base: %+v", r)
	}
}
