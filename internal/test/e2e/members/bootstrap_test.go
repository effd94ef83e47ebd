package members

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/membership"
	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// addMember adds a member through cl and returns it, configured with the flags to join.
func addMember(t *testing.T, cl *clientv3.Client, name string, others ...*harness.Member) *harness.Member {
	t.Helper()
	m := harness.NewMember(t, name)
	cluster := []string{name + "=http://" + m.Peer}
	for _, o := range others {
		cluster = append(cluster, o.Name+"=http://"+o.Peer)
	}
	m.Args = []string{"--initial-cluster=" + strings.Join(cluster, ","), "--initial-cluster-state=existing"}
	harness.Eventually(t, name+" is added", func() bool {
		_, err := cl.MemberAdd(harness.Within(t, time.Second), []string{"http://" + m.Peer})
		return err == nil
	})
	return m
}

// A cluster grows from one member to three. The first member then loses its disk, and its
// supervisor restarts it with the original bootstrap command.
func TestWipedMemberRefusesOriginalBootstrapCommand(t *testing.T) {
	slot.Parallel(t)
	first := harness.NewMember(t, "m1")
	first.Start(t)
	cl := harness.Connect(t, first.Client)
	old := harness.StatusOf(t, cl, first).Header
	b := addMember(t, cl, "m2", first)
	b.Start(t)
	c := addMember(t, cl, "m3", first, b)
	c.Start(t)
	first.Kill()
	first.Args = []string{"--initial-cluster=m1=http://" + first.Peer + ",m2=http://" + b.Peer, "--initial-cluster-state=existing"}
	first.Start(t) // with the flags that 'member add' prints
	first.Kill()
	first.Args = nil
	if err := os.RemoveAll(first.Dir); err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { // a client that knows only this member's address
		_, err := cl.Put(harness.Within(t, harness.WaitTimeout), "k", "lost")
		served <- err
	}()
	for _, when := range []string{"at first", "and with its peers gone"} {
		first.Launch(t)
		if state := first.Wait(t, harness.WaitTimeout); state.ExitCode() != 1 {
			t.Errorf("%s: exit code %d, want 1", when, state.ExitCode())
		}
		for _, part := range []string{"has already run", membership.FormatID(old.ClusterId), "member remove " + membership.FormatID(old.MemberId), "member add m1 --peer-urls=http://" + first.Peer, b.Client} {
			if !strings.Contains(first.Log(), part) {
				t.Errorf("%s: the output lacks %q:\n%s", when, part, harness.Tail(first.Log()))
			}
		}
		b.Kill()
		c.Kill()
	}
	cl.Close()
	if err := <-served; err == nil {
		t.Error("an acknowledged write was lost")
	}
}

// A restarted member must not answer clients as soon as its port opens. It must first apply the
// writes that were acknowledged while it was down.
func TestRestartedMemberCatchesUpBeforeAnswering(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	late := c.Members[2]
	late.Kill()
	cl := harness.Connect(t, c.Members[0].Client, c.Members[1].Client)
	var wg sync.WaitGroup
	var last atomic.Int64
	for i := range 100 {
		wg.Go(func() {
			for range 100 {
				r, err := cl.Put(harness.Within(t, harness.WaitTimeout), fmt.Sprint("k", i), strings.Repeat("v", 1000))
				if err == nil {
					last.Store(max(last.Load(), r.Header.Revision))
				}
			}
		})
	}
	wg.Wait()
	late.Launch(t)
	own := harness.Connect(t, late.Client)
	harness.Eventually(t, "it answers", func() bool {
		r, err := own.Get(harness.Within(t, time.Second), "k1", clientv3.WithSerializable())
		if err == nil && r.Header.Revision < last.Load() {
			t.Errorf("the member's first answer is from revision %d, but revision %d had been acknowledged", r.Header.Revision, last.Load())
		}
		return err == nil
	})
}

// Move the hosts of a running cluster, one at a time, to a new cluster that has a different cluster
// token.
func TestNewClusterBootstrapsOnHostsOfRunningCluster(t *testing.T) {
	slot.Parallel(t)
	old := harness.StartCluster(t, 3)
	for i, m := range old.Members {
		m.Kill()
		if err := os.RemoveAll(m.Dir); err != nil {
			t.Fatal(err)
		}
		m.Args = append(m.Args, "--initial-cluster-token=new")
		m.Launch(t)
		if i == 1 {
			m.AwaitReady(t) // two of the three members already form a quorum
		}
	}
	old.Members[2].AwaitReady(t)
}

// This simulates a member in a container, which has no configured name and gets a new address at
// each start.
func TestSingleMemberRestartsWithChangedBootstrapFlags(t *testing.T) {
	slot.Parallel(t)
	m := harness.NewMember(t, "default")
	m.Args = []string{"--initial-advertise-peer-urls=http://localhost:" + portOf(m.Peer)}
	m.Start(t)
	harness.Put(t, harness.Connect(t, m.Client), "k", "kept")
	requireRestart := func(what, peerURL string) {
		t.Helper()
		m.Start(t)
		cl := harness.Connect(t, m.Client)
		if kv := harness.Get(t, cl, "k").Kvs; len(kv) != 1 {
			t.Errorf("%s: the member lost its data: %v", what, kv)
		}
		l, err := cl.MemberList(harness.Within(t, harness.WaitTimeout))
		if err != nil || len(l.Members) != 1 || len(l.Members[0].PeerURLs) != 1 || l.Members[0].PeerURLs[0] != peerURL {
			t.Errorf("%s: the member advertises %v, %v, want %s", what, l, err, peerURL)
		}
	}
	m.Stop(t)
	m.Args = nil
	// The member now advertises localhost, where it can still be reached.
	requireRestart("no bootstrap flags", "http://localhost:"+portOf(m.Peer))
	m.Kill()
	m.Peer = harness.FreePort(t)
	requireRestart("another address", "http://"+m.Peer)
	m.Kill()
	m.Peer, m.Name, m.Args = harness.FreePort(t), "renamed",
		[]string{"--initial-cluster-token=other", "--initial-cluster-state=existing"}
	requireRestart("another name, address and token", "http://"+m.Peer)
}

func portOf(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }

// If a copy of a running member's data directory could start, two processes would share one raft
// vote.
func TestCopyOfRunningMemberDoesNotStart(t *testing.T) {
	slot.Parallel(t)
	first := harness.NewMember(t, "m1")
	first.Start(t)
	second := addMember(t, harness.Connect(t, first.Client), "m2", first)
	second.Start(t)
	second.Stop(t)
	copied := harness.NewMember(t, "m2")
	if err := os.CopyFS(copied.Dir, os.DirFS(second.Dir)); err != nil {
		t.Fatal(err)
	}
	second.Start(t)
	harness.RequireStartFails(t, copied, 1, "already running", "http://"+second.Peer, copied.Dir)
	// Once the original member has stopped, a complete copy of its directory is treated as the same
	// member at a new address. The member logs how to update its address on the other members.
	second.Kill()
	if err := os.RemoveAll(copied.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(copied.Dir, os.DirFS(second.Dir)); err != nil {
		t.Fatal(err)
	}
	copied.Start(t)
	if want := "--peer-urls=http://" + copied.Peer; !strings.Contains(copied.Log(), want) {
		t.Errorf("the output lacks %q:\n%s", want, harness.Tail(copied.Log()))
	}
}

// A member is configured to join one cluster but has the data of another. If it started anyway,
// there would be two healthy clusters, each receiving some of the clients' writes.
func TestMemberWithOtherClusterDataRefusesToJoin(t *testing.T) {
	slot.Parallel(t)
	cluster, own := harness.NewMember(t, "m1"), harness.NewMember(t, "m2")
	cluster.Start(t)
	own.Start(t)
	harness.Put(t, harness.Connect(t, own.Client), "k", "kept")
	own.Stop(t)
	for _, flags := range [][]string{
		{"--join=http://" + cluster.Peer},
		{"--initial-cluster=m1=http://" + cluster.Peer + ",m2=http://" + own.Peer, "--initial-cluster-state=existing"},
		{"--initial-cluster=m1=http://" + cluster.Peer + ",m2=http://" + own.Peer},
	} {
		own.Args = flags
		harness.RequireStartFails(t, own, 1, "another cluster", own.Dir, "http://"+cluster.Peer,
			"move the data directory aside")
	}
	own.Args = nil
	own.Start(t)
	if kv := harness.Get(t, harness.Connect(t, own.Client), "k").Kvs; len(kv) != 1 {
		t.Errorf("the member lost its data: %v", kv)
	}
}

// A member may be started before the cluster that it is configured to join. In that case, it cannot
// detect at startup that its data belongs to another cluster.
func TestMemberReportsClusterMismatchUntilFlagsAreFixed(t *testing.T) {
	slot.Parallel(t)
	cluster, own := harness.NewMember(t, "m1"), harness.NewMember(t, "m2")
	own.Start(t)
	own.Stop(t)
	own.Args = []string{"--join=http://" + cluster.Peer}
	own.Start(t)
	cluster.Start(t)
	for _, command := range []string{"doctor", "member list", "endpoint status"} {
		harness.Eventually(t, command+" reports two clusters", func() bool {
			r := harness.RunProgram(t, nil, "", harness.Muster,
				append([]string{"ctl", "--endpoints=" + own.Client}, strings.Fields(command)...)...)
			said := r.Stdout + r.Stderr
			return strings.Contains(said, "two clusters") && strings.Contains(said, "http://"+cluster.Peer)
		})
	}
	if !strings.Contains(own.Log(), "two clusters") {
		t.Errorf("the log does not mention the two clusters:\n%s", harness.Tail(own.Log()))
	}
	own.Stop(t)
	own.Args = nil
	own.Start(t)
	if r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+own.Client, "member",
		"list"); strings.Contains(r.Stderr, "two clusters") {
		t.Errorf("after correcting the flags, the member still reports %s", r.Stderr)
	}
}

func TestEmptyMembersDoNotBootstrapBesideTheirRecoveredPeer(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	for _, m := range c.Members {
		m.Kill()
	}
	survivor, empty := c.Members[0], c.Members[1]
	survivor.Args = append(survivor.Args, "--force-new-cluster")
	survivor.Launch(t)
	harness.Eventually(t, "it answers its peers", func() bool {
		_, err := transport.FetchInfo(t.Context(), "http://"+survivor.Peer, nil)
		return err == nil
	})

	empty.Args = append(empty.Args, "--data-dir="+t.TempDir())
	empty.Launch(t)
	harness.Eventually(t, "the member refuses", func() bool {
		return strings.Contains(empty.Log(), "muster ctl member add")
	})
}
