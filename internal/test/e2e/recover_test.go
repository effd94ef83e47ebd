package e2e

import (
	"path/filepath"
	"strings"
	"testing"
)

// Two of three members are lost under load. The survivor was the leader, so its log has every
// acknowledged write. Recovery must keep them all, even though no disk has marked the last ones as
// committed yet.
func TestSurvivorRecoversClusterWithAllAcknowledgedWrites(t *testing.T) {
	t.Parallel()
	for name, byFlag := range map[string]bool{"by command": false, "by --force-new-cluster": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startCluster(t, 3)
			cl := connect(t, c.Endpoints()...)
			leader := c.Leader(t, cl)
			load := c.load(t, nil)
			eventually(t, "more than 500 keys are written", func() bool { return load.count() > 500 })
			for _, m := range c.Members {
				m.Kill()
			}
			load.end()

			if byFlag {
				leader.Args = append(leader.Args, "--force-new-cluster")
			} else {
				r := runProgram(t, nil, "", muster, "ctl", "cluster", "recover", "--data-dir", leader.Dir)
				if r.code != 0 || !strings.Contains(r.stdout, "Any later writes that m") || !strings.Contains(r.stdout, "is now a new single-member cluster") {
					t.Fatalf("exit code %d, %s%s", r.code, r.stdout, r.stderr)
				}
			}
			leader.Start(t)
			load.client = sdkClient(t, nil, leader.Client)
			load.compare(t)
			cl = connect(t, leader.Client)
			put(t, cl, "after", "x")
			if resp := get(t, cl, "after"); resp.Kvs[0].CreateRevision < 1_000_000_000 {
				t.Errorf("a revision of the lost cluster could be reused: %d", resp.Kvs[0].CreateRevision)
			}

			// Restarting with --force-new-cluster still set must not remove members that joined
			// after the recovery.
			next := newMember(t, "m4", "--join=http://"+leader.Peer)
			next.Start(t)
			leader.Stop(t)
			leader.Start(t)
			if list, err := cl.MemberList(within(t, waitTimeout)); err != nil || len(list.Members) != 2 {
				t.Errorf("after another start: %v, %v", list, err)
			}
			if files, err := filepath.Glob(filepath.Join(leader.Dir, "before-recovery.db")); err != nil || len(files) != 1 {
				t.Errorf("earlier data was lost: %v", err)
			}
		})
	}
}
