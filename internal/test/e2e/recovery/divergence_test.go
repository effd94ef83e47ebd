package recovery

import (
	"context"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func memberID(t *testing.T, c *harness.Cluster, m *harness.Member) string {
	t.Helper()
	return fmt.Sprintf("%x", harness.StatusOf(t, harness.Connect(t, m.Client), m).Header.MemberId)
}

// requireStopped waits for a member to detect that its data differs from the majority's, and to
// exit. The variadic argument lists the errors that the member must have logged before its final
// error. No other errors are allowed.
func requireStopped(t *testing.T, m *harness.Member, id string, before ...string) {
	t.Helper()
	m.Wait(t, harness.WaitTimeout)
	log := m.Log()
	for _, msg := range before {
		line := regexp.MustCompile(`(?m)^.*"level":"error".*` + msg + `.*\n`)
		if !line.MatchString(log) {
			t.Errorf("%s has not logged that %s", m.Name, msg)
		}
		log = line.ReplaceAllString(log, "")
	}
	harness.RequireRefusal(t, harness.Result{Code: m.Cmd.ProcessState.ExitCode(), Stdout: "", Stderr: log}, 1,
		m.Name, id, "diverged", "at index", "this member's hash is", "the majority's hash is", "member remove "+id, "--initial-cluster-state=existing")
}

// requireRemedy runs, verbatim, the recovery commands that the member printed on exit.
func requireRemedy(t *testing.T, m *harness.Member) {
	t.Helper()
	quoted := regexp.MustCompile("`muster ([^`]+)`").FindAllStringSubmatch(m.Log(), -1)
	if len(quoted) < 2 {
		t.Fatalf("the message does not contain two commands: %s", harness.Tail(m.Log()))
	}
	for _, command := range quoted[len(quoted)-2:] {
		if r := harness.RunProgram(t, nil, "", harness.Muster, strings.Fields(command[1])...); r.Code != 0 {
			t.Fatalf("%s: %s", command[0], r.Stderr)
		}
	}
}

func TestDivergedMemberStopsAndPrintsRemedy(t *testing.T) {
	slot.Parallel(t)
	// Disable the strict check, which would delay replacing a member until the members had been
	// connected for five seconds.
	c := harness.StartCluster(t, 3, "--strict-reconfig-check=false")
	cl := harness.Connect(t, c.Endpoints()...)
	harness.Put(t, cl, harness.DisputedKey, harness.TrueValue)
	c.RequireSameHistory(t)
	leader := c.Leader(t, cl)
	odd := c.Members[0]
	if odd == leader {
		odd = c.Members[1]
	}
	id := memberID(t, c, odd)
	odd.Stop(t)
	harness.AlterCheckpoint(t, odd, harness.TrueValue, harness.ForgedValue)

	// The restart alone, without any write, must trigger detection.
	began := time.Now()
	odd.Launch(t)
	requireStopped(t, odd, id)
	t.Logf("%v after its start the member has stopped", time.Since(began).Round(time.Millisecond))
	for _, m := range c.Members {
		if m == odd {
			continue
		}
		harness.Eventually(t, m.Name+" counts the diverged member", func() bool {
			return harness.Metric(t, m, "muster_server_diverged_members_total") == 1
		})
		if !strings.Contains(m.Log(), `"member":"`+id) {
			t.Errorf("%s does not log which member diverged:\n%s", m.Name, harness.Tail(m.Log()))
		}
		one := harness.Connect(t, m.Client)
		kv := harness.Get(t, one, harness.DisputedKey).Kvs
		if len(kv) != 1 || string(kv[0].Value) != harness.TrueValue {
			t.Errorf("%s has %v", m.Name, kv)
		}
		harness.Put(t, one, "goes on", m.Name)
	}
	// A restart by a supervisor fails in the same way.
	odd.Launch(t)
	requireStopped(t, odd, id)

	// Apply the remedy from the error message.
	requireRemedy(t, odd)
	odd.Dir += "-new"
	odd.Args = append(odd.Args, "--initial-cluster-state=existing")
	odd.Start(t)
	harness.Put(t, harness.Connect(t, odd.Client), "again", "three")
	c.RequireSameHistory(t)
}

func TestHashTieSuspendsServiceUntilDivergedLeaderStops(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	harness.Put(t, harness.Connect(t, c.Endpoints()...), harness.DisputedKey, harness.TrueValue)
	c.CatchUp(t)
	odd, other, third := c.Members[0], c.Members[1], c.Members[2]
	id := memberID(t, c, odd)
	for _, m := range c.Members {
		m.Stop(t)
	}
	harness.AlterCheckpoint(t, odd, harness.TrueValue, harness.ForgedValue)

	// With the third member down, neither hash has a majority.
	two := &harness.Cluster{Members: []*harness.Member{odd, other}}
	for _, m := range two.Members {
		m.Launch(t)
	}
	cl := harness.Connect(t, two.Endpoints()...)
	harness.Eventually(t, "the alarm is raised", func() bool {
		r, err := cl.AlarmList(harness.Within(t, time.Second))
		return err == nil && len(r.Alarms) == 2 && r.Alarms[0].Alarm == pb.AlarmType_CORRUPT
	})
	for _, m := range two.Members {
		one := harness.Connect(t, m.Client)
		harness.Eventually(t, m.Name+" has applied the alarm", func() bool {
			_, err := one.Get(harness.Within(t, time.Second), harness.DisputedKey)
			return rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrCorrupt)
		})
		_, err := one.Get(harness.Within(t, harness.WaitTimeout), harness.DisputedKey, clientv3.WithSerializable())
		harness.RequireError(t, "serializable read from "+m.Name, err, rpctypes.ErrCorrupt)
		_, err = one.Txn(harness.Within(t, harness.WaitTimeout)).Then(clientv3.OpGet(harness.DisputedKey)).Commit()
		harness.RequireError(t, "reading txn at "+m.Name, err, rpctypes.ErrCorrupt)
		_, err = one.Put(harness.Within(t, harness.WaitTimeout), "k", "v")
		harness.RequireError(t, "put to "+m.Name, err, rpctypes.ErrCorrupt)
	}
	if all := harness.DistinctHashes(t, two.Endpoints(), 0); len(all) != 2 {
		t.Errorf("members that disagree have the hashes %v", all)
	}

	two.MakeLeader(t, cl, odd)
	third.Launch(t)
	requireStopped(t, odd, id, "no majority has the same hash")
	for _, m := range []*harness.Member{other, third} {
		one := harness.Connect(t, m.Client)
		harness.Eventually(t, m.Name+" serves", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := one.Put(ctx, "goes on", m.Name)
			return err == nil
		})
		kv := harness.Get(t, one, harness.DisputedKey).Kvs
		if len(kv) != 1 || string(kv[0].Value) != harness.TrueValue {
			t.Errorf("%s has %v", m.Name, kv)
		}
	}
}

func TestRemovingDivergedMemberOfTwoResumesService(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 2, "--strict-reconfig-check=false")
	harness.Put(t, harness.Connect(t, c.Endpoints()...), harness.DisputedKey, harness.TrueValue)
	c.CatchUp(t)
	odd, other := c.Members[0], c.Members[1]
	cl := harness.Connect(t, other.Client)
	id := harness.StatusOf(t, harness.Connect(t, odd.Client), odd).Header.MemberId
	odd.Stop(t)
	harness.AlterCheckpoint(t, odd, harness.TrueValue, harness.ForgedValue)
	odd.Launch(t)
	harness.Eventually(t, "nothing is served", func() bool {
		_, err := cl.Get(harness.Within(t, time.Second), harness.DisputedKey)
		return rpctypes.ErrorDesc(err) == rpctypes.ErrorDesc(rpctypes.ErrCorrupt)
	})
	harness.Must[*clientv3.MemberRemoveResponse](t)(cl.MemberRemove(harness.Within(t, harness.WaitTimeout), id))
	harness.Eventually(t, "the other serves", func() bool {
		_, err := cl.Put(harness.Within(t, time.Second), "goes on", "")
		return err == nil
	})
	if kv := harness.Get(t, cl, harness.DisputedKey).Kvs; len(kv) != 1 || string(kv[0].Value) != harness.TrueValue {
		t.Errorf("it has %v", kv)
	}
}
