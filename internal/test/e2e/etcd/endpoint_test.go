package etcd

import (
	"strings"
	"syscall"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// startBehindAgent starts a member with TLS and authentication, and an agent that listens on the
// member's advertised address and forwards requests to the member. The agent uses root's
// certificate. The returned function restarts the agent.
func startBehindAgent(t *testing.T) (c *harness.Cluster, restart func()) {
	t.Helper()
	c = harness.StartSecured(t, "m1")
	m, hidden := c.Members[0], harness.FreePort(t)
	e, _ := harness.RootLoginFor(m.Client)
	e.Run(t, "issue", "client", "root")
	m.Kill()
	m.Args = append(m.Args, "--listen-client-urls=https://"+hidden)
	m.Start(t)
	args := append([]string{
		"agent", "--data-dir", t.TempDir(), "--endpoints", hidden, "--etcd-listen", m.Client, "--etcd-prefixes", "t,kv/",
		"--etcd-cert-file", e.Path("m1", "server.crt"), "--etcd-key-file", e.Path("m1", "server.key"),
	}, e.User("root").ClientFlags("")...)
	agent := harness.StartEndpoint(t, args...)
	return c, func() {
		agent.Signal(t, syscall.SIGTERM)
		agent.Wait(t, harness.WaitTimeout)
		agent = harness.StartEndpoint(t, args...)
	}
}

func TestCompatEtcdClientThroughAnAgentOverTLSWithUsers(t *testing.T) {
	slot.Parallel(t)
	c, _ := startBehindAgent(t)
	runCompat(t, c)
}

func TestCompatEtcdctlThroughAnAgentOverTLSWithUsers(t *testing.T) {
	slot.Parallel(t)
	c, _ := startBehindAgent(t)
	runEtcdctl(t, c)
}

func TestEtcdEndpointHidesAgentIdentityAndSurvivesOutage(t *testing.T) {
	slot.Parallel(t)
	c, restart := startBehindAgent(t)
	m := c.Members[0]
	e, _ := harness.RootLoginFor(m.Client)
	cl := harness.Connect(t, m.Client)
	harness.Put(t, cl, "kv/k", "secret")
	harness.Get(t, cl, "kv/k", clientv3.WithSerializable())
	refused := func(commands ...string) {
		t.Helper()
		for want, flags := range map[string][]string{"user name is empty": e.User("root").ClientFlags("")[:2], `certificate "root" cannot authenticate a user through a proxy`: e.User("root").ClientFlags("")} {
			for _, command := range commands {
				args := append(strings.Fields("ctl "+command+" --endpoints "+m.Client), flags...)
				r := harness.RunProgram(t, nil, "", harness.Muster, args...)
				if r.Code == 0 || !strings.Contains(r.Stderr, want) {
					t.Errorf("%s: %+v, want %q", command, r, want)
				}
			}
		}
	}
	refused("get kv/k --consistency s", "put kv/k v", "watch kv/k", "lease keep-alive --once 7", "user list", "snapshot save all.db")
	m.Kill()
	restart()
	refused("get kv/k --consistency s")
	for _, cl := range []*clientv3.Client{cl, harness.Connect(t, m.Client)} {
		if got := harness.Get(t, cl, "kv/k", clientv3.WithSerializable()); keys(got, "kv/") != "k" {
			t.Errorf("without the cluster: %v", got)
		}
	}
	m.Start(t)
	harness.Eventually(t, "the same client writes again", func() bool {
		_, err := cl.Put(harness.Within(t, harness.WaitTimeout), "kv/k", "new")
		return err == nil
	})
}

func TestEtcdEndpointFailsOverFromHungOrDeadMembers(t *testing.T) {
	slot.Parallel(t)
	c, address := harness.StartCluster(t, 3), harness.FreePort(t)
	harness.StartEndpoint(t, "agent", "--data-dir", t.TempDir(), "--endpoints",
		strings.Join(c.Endpoints(), ","), "--etcd-listen", address)
	cl, direct := harness.Connect(t, address), harness.Connect(t, c.Endpoints()...)
	lease := harness.Must[*clientv3.LeaseGrantResponse](t)(cl.Grant(t.Context(), 600)).ID
	changes := cl.Watch(harness.Within(t, 4*harness.WaitTimeout), "k", clientv3.WithCreatedNotify())
	byID := map[uint64]*harness.Member{}
	for _, m := range c.Members {
		byID[harness.StatusOf(t, direct, m).Header.MemberId] = m
	}
	write := func(value string) (header *pb.ResponseHeader) {
		harness.Eventually(t, "a write through the agent", func() bool {
			r, err := cl.Put(harness.Within(t, time.Second), "k", value)
			if err == nil {
				header = r.Header
			}
			return err == nil
		})
		harness.Must[*clientv3.LeaseKeepAliveResponse](t)(
			cl.KeepAliveOnce(harness.Within(t, harness.WaitTimeout), lease))
		return header
	}
	watched := byID[(<-changes).Header.MemberId]
	watched.Signal(t, syscall.SIGSTOP)
	write("while it hangs")
	watched.Kill()
	last := write("after its death").Revision
	for version, rev := int64(1), int64(0); rev < last; {
		got := <-changes
		if len(got.Events) == 0 {
			t.Fatalf("the watch ended: %v", got.Err())
		}
		for _, e := range got.Events {
			if e.Kv.Version != version {
				t.Fatalf("got version %d, want %d", e.Kv.Version, version)
			}
			version, rev = version+1, e.Kv.ModRevision
		}
	}
}
