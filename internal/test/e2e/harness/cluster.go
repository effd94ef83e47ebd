package e2e

import (
	"context"
	"net"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/internal/testutil/cluster"
)

// waitTimeout bounds operations that take a fraction of a second on an idle machine.
const waitTimeout = 20 * time.Second

// host is the address on which all test processes listen.
var host = cluster.Loopback

func freePort(t *testing.T) string {
	t.Helper()
	return cluster.FreeAddrOn(t, host)
}

// A Member is a muster server with its own ports and data directory.
type Member = cluster.Server

// newMember returns a member of the binary under test that has not been started.
func newMember(t *testing.T, name string, args ...string) *Member {
	t.Helper()
	return cluster.NewServer(t, muster, host, name, args...)
}

// A Cluster adds the operations that need etcd's client, which package cluster must not import.
type Cluster struct{ cluster.Cluster }

// newCluster returns a cluster of n members that have not been started.
func newCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	return &Cluster{*cluster.New(t, muster, host, n, args...)}
}

// startCluster starts n members and waits until all are ready.
func startCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	c := newCluster(t, n, args...)
	c.StartAll(t)
	return c
}

// Leader polls the members until one reports that it is the leader, and returns it.
func (c *Cluster) Leader(t *testing.T, cl *clientv3.Client) *Member {
	t.Helper()
	var leader *Member
	eventually(t, "a member leads", func() bool {
		for _, m := range c.Members {
			st, err := memberStatus(t, cl, m)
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
	eventually(t, m.Name+" leads", func() bool {
		leader := c.Leader(t, cl)
		if leader == m {
			return true
		}
		st, err := memberStatus(t, cl, m)
		if err == nil {
			_, err = connect(t, leader.Client).MoveLeader(within(t, 5*time.Second), st.Header.MemberId)
		}
		return err == nil
	})
}

// CatchUp waits until every member has applied all acknowledged writes.
func (c *Cluster) CatchUp(t *testing.T) {
	t.Helper()
	for _, m := range c.Members {
		cl := connect(t, m.Client)
		eventually(t, m.Name+" answers a linearizable read", func() bool {
			_, err := cl.Get(within(t, time.Second), "x")
			return err == nil
		})
	}
}

func memberStatus(t *testing.T, cl *clientv3.Client, m *Member) (*clientv3.StatusResponse, error) {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	return cl.Status(ctx, m.Client)
}

// statusOf returns the status of a running member. Its timeout is long enough for a busy machine.
func statusOf(t *testing.T, cl *clientv3.Client, m *Member) *clientv3.StatusResponse {
	t.Helper()
	return must[*clientv3.StatusResponse](t)(cl.Status(within(t, waitTimeout), m.Client))
}

// connect returns an official etcd client for the endpoints.
func connect(t *testing.T, endpoints ...string) *clientv3.Client {
	t.Helper()
	cfg := clientv3.Config{
		Endpoints: endpoints, DialTimeout: 2 * time.Second, BackoffWaitBetween: 10 * time.Millisecond,
		DialOptions: []grpc.DialOption{cluster.FastReconnect},
	}
	if e, ok := rootLoginFor(endpoints[0]); ok {
		e.configure(t, &cfg)
	}
	cl, err := clientv3.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { cl.Close() })
	return cl
}

func withDialer(dial func(context.Context, string) (net.Conn, error)) []grpc.DialOption {
	return []grpc.DialOption{grpc.WithContextDialer(dial)}
}

func eventually(t *testing.T, what string, cond func() bool) {
	t.Helper()
	cluster.Eventually(t, waitTimeout, 5*time.Millisecond, what, cond)
}

// within returns a context that times out after d.
func within(t *testing.T, d time.Duration) context.Context {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	t.Cleanup(cancel)
	return ctx
}
