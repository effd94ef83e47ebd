package e2e

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// Doctor prints the command, and the new member starts with exactly the settings that this prints.
func TestAMemberWithoutItsDiskIsReplacedByOneCommand(t *testing.T) {
	t.Parallel()
	// Disable the strict check, which would make the command wait until the members had been
	// connected for five seconds.
	c := startCluster(t, 3, "--strict-reconfig-check=false")
	cl := connect(t, c.Endpoints()...)
	put(t, cl, "k", "v")
	lost := c.Members[2]
	lost.Kill()
	if err := os.RemoveAll(lost.Dir); err != nil {
		t.Fatal(err)
	}
	sh := shellFor(t, c.Members[0])
	command := sh.Start(t, awaitAdvice(t, sh, "muster ctl member replace"))
	command.Await(t, waitTimeout, "Start the new member with these settings")
	cluster := regexp.MustCompile(`ETCD_INITIAL_CLUSTER="(.*)"`).FindStringSubmatch(command.Log())
	if cluster == nil || !strings.Contains(cluster[1], lost.Name+"=http://"+lost.Peer) {
		t.Fatalf("no settings: %s", command.Log())
	}
	lost.Args = []string{"--initial-cluster=" + cluster[1], "--initial-cluster-state=existing"}
	lost.Start(t)
	if state := command.Wait(t, waitTimeout); !state.Success() {
		t.Errorf("the command ended with %v", state)
	}
	if r := must[*clientv3.MemberListResponse](t)(cl.MemberList(within(t, waitTimeout))); len(r.Members) != 3 || slices.ContainsFunc(r.Members, func(m *pb.Member) bool { return m.IsLearner }) {
		t.Errorf("the members are %v", r.Members)
	}
	wantText(t, shellFor(t, lost).Run(t, "muster ctl get k"), "k\nv\n")
}
