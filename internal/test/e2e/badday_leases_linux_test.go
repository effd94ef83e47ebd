package e2e

import (
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/testutil/program"
)

// hangDisk has every sync of a member's files take a minute, as a volume does whose
// host has lost its storage, until the test lets go.
func hangDisk(t *testing.T, m *Member) (letGo func()) {
	t.Helper()
	const syncs = "fsync,fdatasync"
	strace := start(t, program.NewOutput(), "", nil, tool(t, "strace", "strace"),
		"-f", "-p", fmt.Sprint(m.Cmd.Process.Pid), "-e", "trace="+syncs, "-e", "inject="+syncs+":delay_enter=60s")
	if err := strace.AwaitLine(within(t, patience), "attached"); err != nil {
		t.Fatalf("strace %v", err)
	}
	return strace.Kill
}

// leased puts a key under a lease of some seconds.
func leased(t *testing.T, cl *clientv3.Client, key string, ttl int64) clientv3.LeaseID {
	t.Helper()
	lease, err := cl.Grant(within(t, patience), ttl)
	if err != nil {
		t.Fatal(err)
	}
	put(t, cl, key, "held", clientv3.WithLease(lease.ID))
	return lease.ID
}

func requireHeld(t *testing.T, cl *clientv3.Client, key string) {
	t.Helper()
	if r := get(t, cl, key); len(r.Kvs) != 1 {
		t.Errorf("%s went with its lease, which was renewed all the time", key)
	}
}

func TestALockOutlivesTheLeadersDisk(t *testing.T) {
	t.Parallel()
	c := startCluster(t, 3)
	old := c.Leader(t, connect(t, c.Endpoints()...))
	var healthy []string
	for _, m := range c.Members {
		if m != old {
			healthy = append(healthy, m.Client)
		}
	}
	cl := connect(t, healthy...)
	const ttl = 3 * time.Second
	alive, err := cl.KeepAlive(t.Context(), leased(t, cl, "lock", int64(ttl/time.Second)))
	if err != nil {
		t.Fatal(err)
	}
	hung := time.Now()
	letGo := hangDisk(t, old)
	put(t, cl, "k", "written by the others")
	for time.Since(hung) < 2*ttl {
		if _, ok := <-alive; !ok {
			t.Fatalf("%v after the disk hung the client gave its lease up", time.Since(hung))
		}
	}
	requireHeld(t, cl, "lock")
	if now := c.Leader(t, cl); now == old {
		t.Errorf("%s, whose disk hangs, still leads", old.Name)
	}
	letGo()
	put(t, connect(t, old.Client), "k", "and it is well again")
}

// The way to the leader loses what is on it, and is there again before anybody would elect.
func TestALockOutlivesAMomentWithoutAConnectionBetweenMembers(t *testing.T) {
	c := newCluster(t, 3)
	wires := map[*Member]*wire{}
	initial := "--initial-cluster="
	for _, m := range c.Members {
		wires[m] = newWire(t, m.Peer)
		initial += m.Name + "=http://" + wires[m].Endpoints[0] + ","
	}
	for _, m := range c.Members {
		m.Args = []string{initial[:len(initial)-1], "--initial-advertise-peer-urls=http://" + wires[m].Endpoints[0]}
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	leader := c.Leader(t, connect(t, c.Endpoints()...))
	follower := c.Members[0]
	if follower == leader {
		follower = c.Members[1]
	}
	cl := connect(t, follower.Client)
	lease := leased(t, cl, "lock", 5)
	wires[leader].stall(true, true)
	answered := make(chan error, 1)
	go func() {
		_, err := cl.KeepAliveOnce(watching(t), lease)
		answered <- err
	}()
	<-time.After(300 * time.Millisecond)
	wires[leader].cut()
	wires[leader].flow()
	if err := <-answered; err != nil {
		t.Errorf("the renewal that was under way: %v", err)
	}
	requireHeld(t, cl, "lock")
}
