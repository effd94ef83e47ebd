package e2e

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
)

// joining is a member that was added through a cluster, with the flags that it is to have.
func joining(t *testing.T, cl *clientv3.Client, name string, others ...*Member) *Member {
	t.Helper()
	m := newMember(t, name)
	cluster := []string{name + "=http://" + m.Peer}
	for _, o := range others {
		cluster = append(cluster, o.Name+"=http://"+o.Peer)
	}
	m.Args = []string{"--initial-cluster=" + strings.Join(cluster, ","), "--initial-cluster-state=existing"}
	eventually(t, name+" is added", func() bool {
		_, err := cl.MemberAdd(within(t, time.Second), []string{"http://" + m.Peer})
		return err == nil
	})
	return m
}

// One member, grown to three; the first one loses its disk, and its supervisor knows
// only the command that it was begun with.
func TestAMemberThatLostItsDiskServesNobodyUnderItsFirstCommand(t *testing.T) {
	t.Parallel()
	first := newMember(t, "m1")
	first.Start(t)
	cl := connect(t, first.Client)
	old := statusOf(t, cl, first).Header
	b := joining(t, cl, "m2", first)
	b.Start(t)
	c := joining(t, cl, "m3", first, b)
	c.Start(t)
	first.Kill()
	first.Args = []string{"--initial-cluster=m1=http://" + first.Peer + ",m2=http://" + b.Peer, "--initial-cluster-state=existing"}
	first.Start(t) // as 'member add' says
	first.Kill()
	first.Args = nil
	if err := os.RemoveAll(first.Dir); err != nil {
		t.Fatal(err)
	}
	served := make(chan error, 1)
	go func() { // whoever has its address and nothing else
		_, err := cl.Put(within(t, patience), "k", "lost")
		served <- err
	}()
	for _, when := range []string{"at first", "and with its peers gone"} {
		first.Launch(t)
		if state := first.wait(t, patience); state.ExitCode() != 1 {
			t.Errorf("%s: exit code %d, want 1", when, state.ExitCode())
		}
		for _, part := range []string{"has already run", membership.FormatID(old.ClusterId), "member remove " + membership.FormatID(old.MemberId), "member add m1 --peer-urls=http://" + first.Peer, b.Client} {
			if !strings.Contains(first.Log(), part) {
				t.Errorf("%s: it doesn't say %q:\n%s", when, part, tail(first.Log()))
			}
		}
		b.Kill()
		c.Kill()
	}
	cl.Close()
	if err := <-served; err == nil {
		t.Error("a write was acknowledged that is lost")
	}
}

// A member that is back answers its clients when it has what they were told meanwhile,
// not when its port is open.
func TestTheFirstAnswerOfAMemberThatWasAwayIsComplete(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	late := c.Members[2]
	late.Kill()
	cl := connect(t, c.Members[0].Client, c.Members[1].Client)
	var wg sync.WaitGroup
	var last atomic.Int64
	for i := range 100 {
		wg.Go(func() {
			for range 100 {
				if r, err := cl.Put(within(t, patience), fmt.Sprint("k", i), strings.Repeat("v", 1000)); err == nil {
					last.Store(max(last.Load(), r.Header.Revision))
				}
			}
		})
	}
	wg.Wait()
	late.Launch(t)
	own := connect(t, late.Client)
	eventually(t, "it answers", func() bool {
		r, err := own.Get(within(t, time.Second), "k1", clientv3.WithSerializable())
		if err == nil && r.Header.Revision < last.Load() {
			t.Errorf("its first answer is from revision %d, %d had been acknowledged", r.Header.Revision, last.Load())
		}
		return err == nil
	})
}

// The hosts of a cluster are taken for a new one, one after the other, under another token.
func TestANewClusterIsFoundedMemberByMemberWhereAnOldOneRuns(t *testing.T) {
	t.Parallel()
	old := startCluster(t, 3)
	for i, m := range old.Members {
		m.Kill()
		if err := os.RemoveAll(m.Dir); err != nil {
			t.Fatal(err)
		}
		m.Args = append(m.Args, "--initial-cluster-token=new")
		m.Launch(t)
		if i == 1 {
			m.AwaitReady(t) // two of three
		}
	}
	old.Members[2].AwaitReady(t)
}

// A container has another address at each start, and nobody gives it a name.
func TestALoneMemberGoesOnWhateverItsFlagsSayOfItsFounding(t *testing.T) {
	t.Parallel()
	m := newMember(t, "default")
	m.Args = []string{"--initial-advertise-peer-urls=http://localhost:" + portOf(m.Peer)}
	m.Start(t)
	put(t, connect(t, m.Client), "k", "kept")
	goesOn := func(what, peerURL string) {
		t.Helper()
		m.Start(t)
		cl := connect(t, m.Client)
		if kv := get(t, cl, "k").Kvs; len(kv) != 1 {
			t.Errorf("%s: its data are gone: %v", what, kv)
		}
		l, err := cl.MemberList(within(t, patience))
		if err != nil || len(l.Members) != 1 || len(l.Members[0].PeerURLs) != 1 || l.Members[0].PeerURLs[0] != peerURL {
			t.Errorf("%s: it advertises %v, %v, want %s", what, l, err, peerURL)
		}
	}
	m.Stop(t)
	m.Args = nil
	goesOn("nothing said", "http://localhost:"+portOf(m.Peer)) // which still leads to it
	m.Kill()
	m.Peer = freePort(t)
	goesOn("another address", "http://"+m.Peer)
	m.Kill()
	m.Peer, m.Name, m.Args = freePort(t), "renamed", []string{"--initial-cluster-token=other", "--initial-cluster-state=existing"}
	goesOn("another name, address and token", "http://"+m.Peer)
}

func portOf(addr string) string { return addr[strings.LastIndexByte(addr, ':')+1:] }

// Who copies a directory to make another member would have two that vote as one.
func TestACopyOfAMemberThatRunsIsNotStarted(t *testing.T) {
	t.Parallel()
	first := newMember(t, "m1")
	first.Start(t)
	second := joining(t, connect(t, first.Client), "m2", first)
	second.Start(t)
	second.Stop(t)
	copied := newMember(t, "m2")
	if err := os.CopyFS(copied.Dir, os.DirFS(second.Dir)); err != nil {
		t.Fatal(err)
	}
	second.Start(t)
	refused(t, copied, 1, "runs already", "http://"+second.Peer, copied.Dir)
	// Without the original, and with all that it had, it is a member that has moved, and says how the others learn of that.
	second.Kill()
	if err := os.RemoveAll(copied.Dir); err != nil {
		t.Fatal(err)
	}
	if err := os.CopyFS(copied.Dir, os.DirFS(second.Dir)); err != nil {
		t.Fatal(err)
	}
	copied.Start(t)
	if want := "--peer-urls=http://" + copied.Peer; !strings.Contains(copied.Log(), want) {
		t.Errorf("it doesn't say %q:\n%s", want, tail(copied.Log()))
	}
}

// Two clusters would both be healthy, and each client's writes land in one of them.
func TestAMemberWithDataOfItsOwnDoesNotPretendToJoin(t *testing.T) {
	t.Parallel()
	cluster, own := newMember(t, "m1"), newMember(t, "m2")
	cluster.Start(t)
	own.Start(t)
	put(t, connect(t, own.Client), "k", "kept")
	own.Stop(t)
	for _, flags := range [][]string{
		{"--join=http://" + cluster.Peer},
		{"--initial-cluster=m1=http://" + cluster.Peer + ",m2=http://" + own.Peer, "--initial-cluster-state=existing"},
		{"--initial-cluster=m1=http://" + cluster.Peer + ",m2=http://" + own.Peer},
	} {
		own.Args = flags
		refused(t, own, 1, "another one", own.Dir, "http://"+cluster.Peer, "delete the data directory")
	}
	own.Args = nil
	own.Start(t)
	if kv := get(t, connect(t, own.Client), "k").Kvs; len(kv) != 1 {
		t.Errorf("its data are gone: %v", kv)
	}
}

// The other cluster may come up later than the member that was to join it.
func TestAMemberWhoseFlagsLeadToAnotherClusterSaysSoUntilTheyDoNot(t *testing.T) {
	t.Parallel()
	cluster, own := newMember(t, "m1"), newMember(t, "m2")
	own.Start(t)
	own.Stop(t)
	own.Args = []string{"--join=http://" + cluster.Peer}
	own.Start(t)
	cluster.Start(t)
	for _, command := range []string{"doctor", "member list", "endpoint status"} {
		eventually(t, command+" tells of two clusters", func() bool {
			r := runProgram(t, nil, "", muster, append([]string{"ctl", "--endpoints=" + own.Client}, strings.Fields(command)...)...)
			said := r.stdout + r.stderr
			return strings.Contains(said, "two clusters") && strings.Contains(said, "http://"+cluster.Peer)
		})
	}
	if !strings.Contains(own.Log(), "two clusters") {
		t.Errorf("its log doesn't tell of them:\n%s", tail(own.Log()))
	}
	own.Stop(t)
	own.Args = nil
	own.Start(t)
	if r := runProgram(t, nil, "", muster, "ctl", "--endpoints="+own.Client, "member", "list"); strings.Contains(r.stderr, "two clusters") {
		t.Errorf("the flags are right again, and it says %s", r.stderr)
	}
}
