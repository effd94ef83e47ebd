package e2e

import (
	"cmp"
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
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
type Member struct {
	cluster.Member
	DNS      string // host:port
	Args     []string
	Env      []string
	Program  string // path of the binary; empty means the binary under test
	*process        // nil before the first Start
	out      *program.Output
}

// newMember chooses a member's ports and directory. Logs and data are kept if
// the test fails.
func newMember(t *testing.T, name string, args ...string) *Member {
	t.Helper()
	home, err := os.MkdirTemp("", "muster-e2e-member-") //nolint:usetesting // it is kept if the test fails
	if err != nil {
		t.Fatal(err)
	}
	m := &Member{
		Member: cluster.Member{Name: name, Dir: filepath.Join(home, "data"), Client: freePort(t), Peer: freePort(t)},
		DNS:    freePort(t), Args: args, out: program.NewOutput(),
	}
	t.Cleanup(func() {
		requireNoTrace(t, name, m.out.String())
		if !t.Failed() {
			os.RemoveAll(home)
			return
		}
		log := filepath.Join(home, "log")
		if err := os.WriteFile(log, []byte(m.out.String()), 0o600); err == nil {
			t.Logf("%s: data in %s, log in %s, which ends:\n%s", name, m.Dir, log, tail(m.out.String()))
		}
	})
	return m
}

// Flags returns the member's command-line arguments.
func (m *Member) Flags() []string {
	return slices.Concat([]string{"server"}, m.Member.Flags(), []string{"--dns-listen=" + m.DNS}, cluster.FastElections, m.Args)
}

// Launch starts the member without waiting for it to become ready.
func (m *Member) Launch(t *testing.T) {
	t.Helper()
	m.process = start(t, m.out, "", m.Env, cmp.Or(m.Program, muster), m.Flags()...)
}

// Start starts the member and waits until it is ready.
func (m *Member) Start(t *testing.T) {
	t.Helper()
	m.Launch(t)
	m.AwaitReady(t)
}

// AwaitReady waits for the etcd-compatible readiness line in the log.
func (m *Member) AwaitReady(t *testing.T) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	if err := m.AwaitLine(ctx, cluster.ReadyLine); err != nil {
		t.Fatalf("%s %v", m.Name, err)
	}
}

// Stop sends SIGTERM and returns the exit state and the time that the shutdown took.
func (m *Member) Stop(t *testing.T) (*os.ProcessState, time.Duration) {
	t.Helper()
	began := time.Now()
	m.signal(t, syscall.SIGTERM)
	state := m.wait(t, waitTimeout)
	return state, time.Since(began)
}

// Pause suspends the member with SIGSTOP.
func (m *Member) Pause(t *testing.T) { t.Helper(); m.signal(t, syscall.SIGSTOP) }

// Cont resumes a paused member with SIGCONT.
func (m *Member) Cont(t *testing.T) { t.Helper(); m.signal(t, syscall.SIGCONT) }

// A Cluster is a group of members configured as peers.
type Cluster struct{ Members []*Member }

// newCluster returns a cluster of n members that have not been started.
func newCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	c := &Cluster{}
	var initial []cluster.Member
	for i := range n {
		m := newMember(t, fmt.Sprintf("m%d", i+1), args...)
		c.Members = append(c.Members, m)
		initial = append(initial, m.Member)
	}
	for _, m := range c.Members {
		m.Args = append([]string{cluster.InitialCluster(initial...)}, m.Args...)
	}
	return c
}

// startCluster starts n members and waits until all are ready.
func startCluster(t *testing.T, n int, args ...string) *Cluster {
	t.Helper()
	c := newCluster(t, n, args...)
	for _, m := range c.Members {
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	return c
}

// Endpoints returns the client addresses of all members.
func (c *Cluster) Endpoints() []string {
	var e []string
	for _, m := range c.Members {
		e = append(e, m.Client)
	}
	return e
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
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(grpc.ConnectParams{
			// By default gRPC waits a second or more before it reconnects.
			Backoff: backoff.Config{BaseDelay: 20 * time.Millisecond, Multiplier: 1.5, MaxDelay: 200 * time.Millisecond}, MinConnectTimeout: time.Second,
		})},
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
