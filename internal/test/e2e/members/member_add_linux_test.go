package members

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/paste"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// refusedAddition returns the error of a "member add" that must leave the members as they are.
func refusedAddition(t *testing.T, sh *paste.Shell, command string) string {
	t.Helper()
	before := sh.Run(t, "muster ctl member list")
	advice, err := sh.Try(t, command)
	if err == nil || !strings.Contains(advice, "would need its vote") {
		t.Fatalf("%s: %v:\n%s", command, err, advice)
	}
	if after := sh.Run(t, "muster ctl member list"); after != before {
		t.Errorf("the members changed from\n%sto\n%s", before, after)
	}
	sh.Run(t, "muster ctl put still writable")
	return advice
}

func awaitVoters(t *testing.T, sh *paste.Shell, n int) {
	t.Helper()
	harness.Eventually(t, "all members vote", func() bool {
		list, _ := sh.Try(t, "muster ctl member list | grep ' started'")
		return strings.Count(list, "false") == n
	})
}

func TestMemberAddRefusesASecondVoterAndPrintsStepsThatWork(t *testing.T) {
	slot.Parallel(t)
	stage := func(t *testing.T) (sh *paste.Shell, peer, advice string) {
		t.Helper()
		slot.Parallel(t)
		sh, peer = paste.NewShell(t, harness.Muster), "http://"+harness.FreePort(t)
		sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + harness.StartCluster(t, 1).Members[0].Client}
		return sh, peer, refusedAddition(t, sh, "muster ctl member add m2 --peer-urls "+peer)
	}

	t.Run("join", func(t *testing.T) {
		sh, peer, advice := stage(t)
		flags := strings.TrimPrefix(paste.Command(t, advice, "muster server", "DIR", "m2"), "muster server")
		sh.Start(t, plainServer(harness.FreePort(t), peer)+flags)
		awaitVoters(t, sh, 2)
	})

	t.Run("learner", func(t *testing.T) {
		sh, peer, advice := stage(t)
		added := sh.Run(t, paste.Command(t, advice, "muster ctl member add")+" 2> /dev/null | tee added")
		serveIn(t, sh, "set -a; eval \"$(grep ^ETCD_ added)\"; exec "+plainServer(harness.FreePort(t), peer))

		// A running learner has no vote to make up a quorum with.
		third := "http://" + harness.FreePort(t)
		refusedAddition(t, sh, "muster ctl member add m3 --peer-urls "+third)
		refusedAddition(t, sh, "muster ctl --api 2 --no-sync member add m3 "+third)

		harness.AwaitPrinted(t, sh,
			paste.Command(t, advice, "member promote", "ID", strings.Fields(added)[1]), "promoted")
		harness.AwaitPrinted(t, sh, "muster ctl member add m3 --peer-urls "+third, "added to cluster")
		sh.Run(t, "muster ctl put still writable")
	})

	t.Run("v2", func(t *testing.T) {
		sh, peer, _ := stage(t)
		advice := refusedAddition(t, sh, "muster ctl --api 2 member add m2 "+peer)
		harness.WantText(t, sh.Run(t, "ETCDCTL_API=2 "+paste.Command(t, advice, "member add")), "added as learner")
	})

	t.Run("secure", func(t *testing.T) {
		slot.Parallel(t)
		c := harness.StartManaged(t, 1)
		m, sh := c.NewMember(t), c.AdminShell(t)
		advice := refusedAddition(t, sh, "muster ctl member add m2 --peer-urls "+m.URL(m.Peer))
		sh.Run(t, paste.Command(t, advice, "muster ctl token create")+" > token")
		sh.Start(t, paste.Command(t, advice, "muster server", "DIR", "m2", "FILE", "token")+
			" --dns-listen= "+strings.Join(append(harness.ListenFlags(m)[1:], cluster.FastElections...), " "))
		awaitVoters(t, sh, 2)
	})
}

func TestMemberAddKeepsTheQuorumWithoutTheMembersOwnCheck(t *testing.T) {
	slot.Parallel(t)
	c, sh := harness.StartCluster(t, 3, "--strict-reconfig-check=false"), paste.NewShell(t, harness.Muster)
	sh.Env = []string{"MUSTERCTL_ENDPOINTS=" + c.Members[0].Client}
	c.Members[2].Stop(t)
	harness.AwaitPrinted(t, sh, "muster ctl put has quorum", "OK")
	add := "muster ctl member add m4 --peer-urls http://" + harness.FreePort(t)
	harness.WantText(t, refusedAddition(t, sh, add), "start or remove")

	// A frozen member keeps its connections.
	c.Members[2].Start(t)
	harness.AwaitPrinted(t, sh, "muster ctl endpoint health --cluster 2>&1 | grep -c 'is healthy'", "3")
	c.Members[2].Pause(t)
	harness.AwaitPrinted(t, sh, "muster ctl put has quorum", "OK")
	harness.WantText(t, refusedAddition(t, sh, add), "start or remove")

	c.Members[2].Resume(t)
	harness.AwaitPrinted(t, sh, add, "added to cluster")
	sh.Run(t, "muster ctl put still writable")
}
