package recovery

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/core/node"
	"github.com/musterhq/muster/internal/files/vfs"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Two of three members are lost under load. The survivor was the leader, so its log has every
// acknowledged write. Recovery must keep them all, even though no disk has marked the last ones as
// committed yet.
func TestSurvivorRecoversClusterWithAllAcknowledgedWrites(t *testing.T) {
	slot.Parallel(t)
	for name, byFlag := range map[string]bool{"by command": false, "by --force-new-cluster": true} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			c := harness.StartStableCluster(t, 3)
			cl := harness.Connect(t, c.Endpoints()...)
			leader := c.Leader(t, cl)
			load := c.Load(t, nil)
			harness.Eventually(t, "more than 500 keys are written", func() bool { return load.Count() > 500 })
			leader.Signal(t, syscall.SIGSTOP) // the others would replace a killed leader, and write more
			for _, m := range c.Members {
				if m != leader {
					m.Kill()
				}
			}
			leader.Kill()
			load.End()

			if byFlag {
				leader.Args = append(leader.Args, "--force-new-cluster")
			} else {
				r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "cluster",
					"recover", "--data-dir", leader.Dir)
				if r.Code != 0 || !strings.Contains(r.Stdout, "Any later writes that m") ||
					!strings.Contains(r.Stdout, "is now a new single-member cluster") {
					t.Fatalf("exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
				}
			}
			leader.Start(t)
			load.Client = harness.SDKClient(t, nil, leader.Client)
			load.Compare(t)
			cl = harness.Connect(t, leader.Client)
			harness.Put(t, cl, "after", "x")
			if resp := harness.Get(t, cl, "after"); resp.Kvs[0].CreateRevision < 1_000_000_000 {
				t.Errorf("a revision of the lost cluster could be reused: %d", resp.Kvs[0].CreateRevision)
			}

			// Restarting with --force-new-cluster still set must not remove members that joined
			// after the recovery.
			next := harness.NewMember(t, "m4", "--join=http://"+leader.Peer)
			next.Start(t)
			harness.Eventually(t, "m4 votes", func() bool {
				list, err := cl.MemberList(harness.Within(t, harness.WaitTimeout))
				return err == nil && len(list.Members) == 2 && !list.Members[0].IsLearner && !list.Members[1].IsLearner
			})
			leader.Stop(t)
			saved := filepath.Join(leader.Dir, "before-recovery.db")
			if err := os.Rename(saved, filepath.Join(t.TempDir(), "moved.db")); err != nil {
				t.Fatal(err)
			}
			wantMembers := func(n int) {
				t.Helper()
				leader.Start(t)
				list, err := cl.MemberList(harness.Within(t, harness.WaitTimeout))
				if err != nil || len(list.Members) != n {
					t.Fatalf("got %v, %v, want %d members", list, err, n)
				}
			}
			wantMembers(2)
			if !byFlag {
				return
			}

			// The flag acts again after a start without it, as the log says.
			leader.Await(t, harness.WaitTimeout, "first start the member once without it")
			leader.Stop(t)
			forced := leader.Args
			leader.Args = forced[:len(forced)-1]
			wantMembers(2)
			next.Kill()
			leader.Kill()
			leader.Args = forced
			wantMembers(1)
		})
	}
}

// --recover-cluster marks the data like this, and pods that are still stopping must not block it.
func TestReplacementStartsOnceItsOldClusterHasStopped(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	chosen := c.Members[0]
	harness.MustCtl(t, chosen.Client, "put", "k", "v")
	chosen.Stop(t)
	harness.MustCtl(t, chosen.Client, "cluster", "recover", "--data-dir", chosen.Dir)
	if err := node.MarkReplacement(vfs.OS(), chosen.Dir); err != nil {
		t.Fatal(err)
	}

	chosen.Launch(t)
	chosen.Await(t, harness.WaitTimeout, "replaces a cluster that still has a quorum")
	c.Members[1].Kill()
	c.Members[2].Kill()
	chosen.AwaitReady(t)
	harness.MustCtl(t, chosen.Client, "put", "k", "w")
}
