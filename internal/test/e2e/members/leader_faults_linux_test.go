package members

import (
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// hangDisk delays every sync of the member's files by a minute, like a volume that has lost its
// backing storage. The returned function removes the delay.
func hangDisk(t *testing.T, m *harness.Member) (release func()) {
	t.Helper()
	const syncs = "fsync,fdatasync"
	strace := harness.Start(t, program.NewOutput(), "", nil, prereq.Strace(t),
		"-f", "-p", fmt.Sprint(m.Cmd.Process.Pid), "-e", "trace="+syncs, "-e", "inject="+syncs+":delay_enter=60s")
	if err := strace.AwaitLine(harness.Within(t, harness.WaitTimeout), "attached"); err != nil {
		t.Fatalf("strace %v", err)
	}
	return strace.Kill
}

// putWithLease puts key under a new lease of ttl seconds.
func putWithLease(t *testing.T, cl *clientv3.Client, key string, ttl int64) clientv3.LeaseID {
	t.Helper()
	lease, err := cl.Grant(harness.Within(t, harness.WaitTimeout), ttl)
	if err != nil {
		t.Fatal(err)
	}
	harness.Put(t, cl, key, "held", clientv3.WithLease(lease.ID))
	return lease.ID
}

func requireHeld(t *testing.T, cl *clientv3.Client, key string) {
	t.Helper()
	if r := harness.Get(t, cl, key); len(r.Kvs) != 1 {
		t.Errorf("%s expired although its lease was renewed continuously", key)
	}
}

func TestLockSurvivesHungLeaderDisk(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	old := c.Leader(t, harness.Connect(t, c.Endpoints()...))
	var healthy []string
	for _, m := range c.Members {
		if m != old {
			healthy = append(healthy, m.Client)
		}
	}
	cl := harness.Connect(t, healthy...)
	const ttl = 3 * time.Second
	alive, err := cl.KeepAlive(t.Context(), putWithLease(t, cl, "lock", int64(ttl/time.Second)))
	if err != nil {
		t.Fatal(err)
	}
	hung := time.Now()
	letGo := hangDisk(t, old)
	harness.Put(t, cl, "k", "written by the others")
	for time.Since(hung) < 2*ttl {
		if _, ok := <-alive; !ok {
			t.Fatalf("the client abandoned its lease %v after the disk hung", time.Since(hung))
		}
	}
	requireHeld(t, cl, "lock")
	if now := c.Leader(t, cl); now == old {
		t.Errorf("%s, whose disk hangs, still leads", old.Name)
	}
	letGo()
	harness.Put(t, harness.Connect(t, old.Client), "k", "and it is well again")
}

// The connection to the leader drops its in-flight data and recovers before the election timeout.
func TestLockSurvivesBriefPeerDisconnection(t *testing.T) {
	slot.Parallel(t)
	c := harness.NewCluster(t, 3)
	wires := map[*harness.Member]*cluster.Proxy{}
	initial := "--initial-cluster="
	for _, m := range c.Members {
		wires[m] = cluster.StartProxy(t, m.Peer)
		initial += m.Name + "=http://" + wires[m].Endpoints[0] + ","
	}
	for _, m := range c.Members {
		m.Args = []string{initial[:len(initial)-1], "--initial-advertise-peer-urls=http://" + wires[m].Endpoints[0]}
		m.Launch(t)
	}
	for _, m := range c.Members {
		m.AwaitReady(t)
	}
	leader := c.Leader(t, harness.Connect(t, c.Endpoints()...))
	follower := c.Members[0]
	if follower == leader {
		follower = c.Members[1]
	}
	cl := harness.Connect(t, follower.Client)
	lease := putWithLease(t, cl, "lock", 5)
	wires[leader].Stall(cluster.Both)
	answered := make(chan error, 1)
	go func() {
		_, err := cl.KeepAliveOnce(harness.WatchContext(t), lease)
		answered <- err
	}()
	<-time.After(300 * time.Millisecond)
	wires[leader].Cut()
	wires[leader].Resume()
	if err := <-answered; err != nil {
		t.Errorf("the in-flight renewal failed: %v", err)
	}
	requireHeld(t, cl, "lock")
}
