package e2e

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// lowHold is a level at which release 0.9.0 can be held, and this release cannot.
const lowHold = int(machine.Floor) - 1

// holdAt returns the variable that holds the feature level.
func holdAt(level int) string { return fmt.Sprint("MUSTER_MAX_FEATURE_LEVEL=", level) }

func restartWith(t *testing.T, m *Member, env ...string) {
	t.Helper()
	m.Stop(t)
	m.Env = env
	m.Start(t)
}

func requireText(t *testing.T, text string, wants ...string) {
	t.Helper()
	for _, want := range wants {
		if !strings.Contains(text, want) {
			t.Fatalf("want %q in:\n%s", want, text)
		}
	}
}

func awaitLatestLevel(t *testing.T, members ...*Member) {
	t.Helper()
	awaitLevel(t, float64(machine.Latest), members...)
}

func awaitLevel(t *testing.T, level float64, members ...*Member) {
	t.Helper()
	for _, m := range members {
		eventually(t, fmt.Sprint(m.Name, " is at level ", level), func() bool {
			return metric(t, m, "muster_cluster_feature_level") == level
		})
	}
}

func TestANewClusterRefusesAHoldBelowTheFloorAndReportsOthers(t *testing.T) {
	t.Parallel()
	c := newManaged(t)
	m := c.NewMember(t)
	flags := append(listenFlags(m), "--init="+m.Client)
	for hold := 1; hold <= lowHold; hold++ {
		r := runProgram(t, append(c.Environ(), holdAt(hold)), "", muster, c.serverArgs(m, flags...)...)
		requireRefusal(t, r, 2, fmt.Sprintf("--max-feature-level: %d is too low", hold), "MUSTER_MAX_FEATURE_LEVEL")
		if _, err := os.Stat(m.Dir); err == nil {
			t.Fatalf("the refused member created %s", m.Dir)
		}
	}

	// The last start also shows that the saved settings do not keep a hold.
	for _, step := range []struct {
		hold int
		want string
	}{{5, "held at 5 by --max-feature-level 5 on m0"}, {200, "does not hold"}, {0, ""}} {
		c.Env = nil
		if step.hold != 0 {
			c.Env = []string{holdAt(step.hold)}
		}
		c.Launch(t, m, flags...)
		m.AwaitReady(t)
		out := c.TryCtl(t, "doctor").stdout
		if !strings.Contains(out, step.want) || strings.Contains(out, "max-feature-level") != (step.hold != 0) {
			t.Errorf("with the hold %d, doctor says:\n%s", step.hold, out)
		}
		m.Stop(t)
	}
}

func TestAClusterThatIsHeldBelowTheFloorSurvivesItsFirstUpgradedMember(t *testing.T) {
	t.Parallel()
	old, c := prereq.LastReleaseBinary(t), newCluster(t, 3, "--unsafe-no-fsync")
	for _, m := range c.Members {
		m.Program, m.Env = old, []string{holdAt(lowHold)}
	}
	c.StartAll(t)
	m1, m2, m3 := c.Members[0], c.Members[1], c.Members[2]
	cl := connect(t, m2.Client, m3.Client)
	c.MakeLeader(t, cl, m2)
	put(t, cl, "k", "held")

	m1.Stop(t)
	m1.Program, m1.Env = muster, nil
	m1.Launch(t)
	m1.Await(t, waitTimeout, "this member serves no clients")
	args := []string{"ctl", "--endpoints", m1.Client, "--command-timeout=1s", "get", "k"}
	if r := runProgram(t, nil, "", muster, args...); r.code == 0 {
		t.Fatalf("the upgraded member serves at level %d: %s", lowHold, r.stdout)
	}
	list := must[*clientv3.MemberListResponse](t)(cl.MemberList(t.Context())).Members
	i := slices.IndexFunc(list, func(m *pb.Member) bool { return m.Name == m1.Name })
	// The call fails if it misses the moment in which m1 leads.
	_, _ = connect(t, m2.Client).MoveLeader(within(t, time.Second), list[i].ID)
	m1.Await(t, waitTimeout, "transferring leadership to a member that keeps the feature level too low")
	eventually(t, "the held members serve", func() bool {
		return second(cl.Put(within(t, waitTimeout), "k", "served")) == nil
	})

	for _, m := range []*Member{m2, m3} {
		restartWith(t, m)
	}
	m1.AwaitReady(t)
	awaitLevel(t, metric(t, m2, "muster_server_feature_level"), c.Members...)
	if kvs := get(t, connect(t, m1.Client), "k").Kvs; len(kvs) != 1 || string(kvs[0].Value) != "served" {
		t.Errorf("the upgraded member has %v", kvs)
	}
}

func TestANewClusterOfTwoReleasesServesWithoutItsThirdMember(t *testing.T) {
	t.Parallel()
	old := prereq.LastReleaseBinary(t)
	for name, programs := range map[string][]string{"old leader": {old, muster}, "new leader": {muster, old}} {
		t.Run(name, func(t *testing.T) {
			members := newCluster(t, 3, "--unsafe-no-fsync").Members[:2]
			members[1].Args = append(members[1].Args, "--election-timeout=3000") // so that the other one leads
			for i, m := range members {
				m.Program = programs[i]
				m.Launch(t)
			}
			for _, m := range members {
				m.AwaitReady(t)
				put(t, connect(t, m.Client), "k", m.Name)
				if level := metric(t, m, "muster_cluster_feature_level"); level < float64(machine.Floor) {
					t.Errorf("%s serves at level %v", m.Name, level)
				}
			}
		})
	}
}
