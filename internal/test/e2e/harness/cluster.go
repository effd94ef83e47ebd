package harness

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// Host is the address on which all test processes listen.
var Host = cluster.Loopback

// FreePort reserves a port on Host, and returns its address.
func FreePort(t *testing.T) string {
	t.Helper()
	return cluster.FreeAddrOn(t, Host)
}

// A Member is a muster server with its own ports and data directory.
type Member = cluster.Server

// NewMember returns a member of the binary under test that has not been started.
func NewMember(t *testing.T, name string, args ...string) *Member {
	t.Helper()
	return cluster.NewServer(t, Muster, Host, name, args...)
}

// A Cluster adds the operations that need etcd's client, which package cluster must not import.
type Cluster struct{ cluster.Cluster }

// NewCluster returns a cluster of n members that have not been started.
func NewCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	return &Cluster{*cluster.New(t, Muster, Host, n, args...)}
}

// StartCluster starts n members and waits until all are ready.
func StartCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	c := NewCluster(t, n, args...)
	c.StartAll(t)
	return c
}

// Leader polls the members until one reports that it is the leader, and returns it.
func (c *Cluster) Leader(t *testing.T, cl *clientv3.Client) *Member {
	t.Helper()
	var leader *Member
	Eventually(t, "a member leads", func() bool {
		for _, m := range c.Members {
			st, err := MemberStatus(t, cl, m)
			if err == nil && st.Leader != 0 && st.Leader == st.Header.MemberId {
				leader = m
				return true
			}
		}
		return false
	})
	return leader
}

// MakeLeader transfers leadership to m and waits for the transfer to finish.
func (c *Cluster) MakeLeader(t *testing.T, cl *clientv3.Client, m *Member) {
	t.Helper()
	Eventually(t, m.Name+" leads", func() bool {
		leader := c.Leader(t, cl)
		if leader == m {
			return true
		}
		st, err := MemberStatus(t, cl, m)
		if err == nil {
			_, err = Connect(t, leader.Client).MoveLeader(Within(t, 5*time.Second), st.Header.MemberId)
		}
		return err == nil
	})
}

// CatchUp waits until every member has applied all acknowledged writes.
func (c *Cluster) CatchUp(t *testing.T) {
	t.Helper()
	for _, m := range c.Members {
		cl := Connect(t, m.Client)
		Eventually(t, m.Name+" answers a linearizable read", func() bool {
			_, err := cl.Get(Within(t, time.Second), "x")
			return err == nil
		})
	}
}

// MemberStatus returns the status of m, or an error if m does not answer within a second.
func MemberStatus(t *testing.T, cl *clientv3.Client, m *Member) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return cl.Status(ctx, m.Client)
}

// StatusOf returns the status of a running member. Its timeout is long enough for a busy machine.
func StatusOf(t *testing.T, cl *clientv3.Client, m *Member) *clientv3.StatusResponse {
	t.Helper()
	return Must[*clientv3.StatusResponse](t)(cl.Status(Within(t, WaitTimeout), m.Client))
}

// SlowElectionFlags prevent spurious elections on a busy machine.
var SlowElectionFlags = []string{"--heartbeat-interval=100", "--election-timeout=2000"}

// StartStableCluster is like StartCluster, with SlowElectionFlags.
func StartStableCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	return StartCluster(t, n, append(slices.Clone(SlowElectionFlags), args...)...)
}

// LowHold is the highest level at which a cluster cannot be held.
const LowHold = int(machine.Floor) - 1

// HoldAt returns the variable that holds the feature level.
func HoldAt(level int) string { return fmt.Sprint("MUSTER_MAX_FEATURE_LEVEL=", level) }

// RequireSameHistory checks that the members have the same hash. It compares them at one revision,
// because agents and members may write in the meantime.
func (c *Cluster) RequireSameHistory(t *testing.T) {
	t.Helper()
	revision := Get(t, Connect(t, c.Endpoints()...), "x").Header.Revision
	c.CatchUp(t)
	if all := DistinctHashes(t, c.Endpoints(), revision); len(all) != 1 {
		t.Errorf("at revision %d the members have the hashes %v", revision, all)
	}
}

// DistinctHashes returns the endpoints' distinct hashes at a revision, or at each one's latest if it is 0.
func DistinctHashes(t *testing.T, endpoints []string, revision int64) map[string]bool {
	t.Helper()
	r := RunProgram(t, nil, "", Muster, "ctl", "--endpoints="+strings.Join(endpoints, ","),
		"endpoint", "hashkv", fmt.Sprintf("--rev=%d", revision), "--write-out=simple")
	if r.Code != 0 {
		t.Fatalf("hashkv: %s", r.Stderr)
	}
	all := map[string]bool{}
	for line := range strings.SplitSeq(strings.TrimSpace(r.Stdout), "\n") {
		fields := strings.Split(line, ", ")
		if len(fields) < 2 {
			t.Fatalf("unexpected hashkv output %q", line)
		}
		all[fields[1]] = true
	}
	return all
}

// RequireStartFails runs a member and checks that it refuses to start.
func RequireStartFails(t *testing.T, m *Member, code int, wants ...string) {
	t.Helper()
	RequireRefusal(t, RunProgram(t, nil, "", Muster, m.CommandArgs()...), code, wants...)
}
