package members

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// Doctor prints the command, and the new member starts with exactly the settings that this prints.
func TestAMemberWithoutItsDiskIsReplacedByOneCommand(t *testing.T) {
	slot.Parallel(t)
	// Disable the strict check, which would make the command wait until the members had been
	// connected for five seconds.
	c := harness.StartCluster(t, 3, "--strict-reconfig-check=false")
	cl := harness.Connect(t, c.Endpoints()...)
	harness.Put(t, cl, "k", "v")
	lost := c.Members[2]
	lost.Kill()
	if err := os.RemoveAll(lost.Dir); err != nil {
		t.Fatal(err)
	}
	sh := shellFor(t, c.Members[0])
	command := sh.Start(t, awaitAdvice(t, sh, "muster ctl member replace"))
	command.Await(t, harness.WaitTimeout, "Start the new member with these settings")
	cluster := regexp.MustCompile(`ETCD_INITIAL_CLUSTER="(.*)"`).FindStringSubmatch(command.Log())
	if cluster == nil || !strings.Contains(cluster[1], lost.Name+"=http://"+lost.Peer) {
		t.Fatalf("no settings: %s", command.Log())
	}
	lost.Args = []string{"--initial-cluster=" + cluster[1], "--initial-cluster-state=existing"}
	lost.Start(t)
	if state := command.Wait(t, harness.WaitTimeout); !state.Success() {
		t.Errorf("the command ended with %v", state)
	}
	r := harness.Must[*clientv3.MemberListResponse](t)(cl.MemberList(harness.Within(t, harness.WaitTimeout)))
	if len(r.Members) != 3 || slices.ContainsFunc(r.Members, func(m *pb.Member) bool { return m.IsLearner }) {
		t.Errorf("the members are %v", r.Members)
	}
	harness.WantText(t, shellFor(t, lost).Run(t, "muster ctl get k"), "k\nv\n")
}
