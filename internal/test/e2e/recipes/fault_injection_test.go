package recipes

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
)

// A suspension is an interval during which a client process was stopped.
type suspension struct {
	name     string
	from, to time.Duration
}

// A nemesis injects faults into a cluster and its clients, one at a time. The exception is that a
// client may stay suspended while other faults are injected.
type nemesis struct {
	t       *testing.T
	c       *harness.Cluster
	agent   *harness.ClientAgent
	admin   *clientv3.Client
	clients []*recipeClient
	rng     *rand.Rand

	done    map[string]int
	revoked map[int64]bool
	pauses  sync.WaitGroup
	mu      struct {
		sync.Mutex
		stopped     map[*recipeClient]bool
		standstills []suspension
	}
}

// A fault is one kind of failure. Its function injects the failure and normally returns once the
// failure has ended. The exception is suspending a client, which returns while the client is still
// suspended.
type fault struct {
	name string
	do   func(*nemesis)
}

func recipeFaults() []fault {
	return []fault{
		{"client stopped for longer than its TTL", (*nemesis).stopClient},
		{"leader killed", func(n *nemesis) { n.kill(n.c.Leader(n.t, n.admin)) }},
		{"lease revoked under the holder", (*nemesis).revoke},
		{"member stopped", func(n *nemesis) { n.stop(n.c.Members[n.rng.IntN(len(n.c.Members))]) }},
		{"connections stall", func(n *nemesis) { n.stall(cluster.Both) }},
		{"connections cut", func(n *nemesis) { n.anyClient().wire.Cut(); harness.Pause(n.between(20, 200)) }},
		{"leader stopped", func(n *nemesis) { n.stop(n.c.Leader(n.t, n.admin)) }},
		{"answers stall, then connections break", func(n *nemesis) { n.stall(cluster.Responses); n.anyClient().wire.Cut() }},
		{"requests stall", func(n *nemesis) { n.stall(cluster.Requests) }},
		{
			"connections half closed",
			func(n *nemesis) { n.anyClient().wire.HalfClose(); harness.Pause(n.between(20, 200)) },
		},
		{"agent killed", func(n *nemesis) { n.agent.Kill(); harness.Pause(n.between(10, 500)); n.agent.Start(n.t) }},
		{"member killed", func(n *nemesis) { n.kill(n.c.Members[n.rng.IntN(len(n.c.Members))]) }},
	}
}

// between returns a random duration in the given range of milliseconds. In the short version of the
// test, the result is divided by three.
func (n *nemesis) between(ms, toMS int) time.Duration {
	d := time.Duration(ms+n.rng.IntN(toMS-ms)) * time.Millisecond
	if *recipesFor == 0 {
		d /= 3
	}
	return d
}

func (n *nemesis) anyClient() *recipeClient { return n.clients[n.rng.IntN(len(n.clients))] }

// injectFaults injects each fault once, and then random faults until the deadline.
func (n *nemesis) injectFaults(until time.Time) {
	all := recipeFaults()
	for i := 0; i < len(all) || time.Now().Before(until); i++ {
		f := all[i%len(all)]
		if i >= len(all) {
			f = all[n.rng.IntN(len(all))]
		}
		f.do(n)
		n.done[f.name]++
		harness.Pause(n.between(50, 300))
	}
	n.pauses.Wait()
}

func (n *nemesis) kill(m *harness.Member) {
	m.Kill()
	harness.Pause(n.between(10, 500))
	m.Start(n.t)
}

func (n *nemesis) stop(m *harness.Member) {
	m.Pause(n.t)
	harness.Pause(n.between(200, 1500))
	m.Resume(n.t)
}

func (n *nemesis) stall(d cluster.Direction) {
	w := n.anyClient().wire
	w.Stall(d)
	harness.Pause(n.between(200, 2000))
	w.Resume()
}

// stopClient finds a client that currently holds a resource of some recipe, such as a lock. It
// suspends that client until its lease expires. Other faults continue meanwhile.
func (n *nemesis) stopClient() {
	deadline := time.Now().Add(harness.WaitTimeout)
	for time.Now().Before(deadline) {
		c := n.anyClient()
		n.mu.Lock()
		stopped := n.mu.stopped[c]
		n.mu.Unlock()
		if stopped {
			return
		}
		from := clock()
		c.Signal(n.t, syscall.SIGSTOP)
		// Check who the holder is only after suspending the client. Once its in-flight requests
		// have arrived, a suspended client can no longer release what it holds.
		if lease := n.frontLease(c.spec.Line); lease == 0 || !strings.Contains(c.Log(), fmt.Sprintf(`"lease":%d`, lease)) {
			c.Signal(n.t, syscall.SIGCONT)
			harness.Pause(n.between(1, 50))
			continue
		}
		n.mu.Lock()
		n.mu.stopped[c] = true
		n.mu.Unlock()
		d := recipeTTL + n.between(300, 3000)
		n.pauses.Go(func() {
			harness.Pause(d)
			to := clock()
			c.Signal(n.t, syscall.SIGCONT)
			n.mu.Lock()
			defer n.mu.Unlock()
			delete(n.mu.stopped, c)
			n.mu.standstills = append(n.mu.standstills, suspension{c.spec.Name, from, to})
		})
		return
	}
	n.t.Errorf("no client has held a recipe for %v", harness.WaitTimeout)
}

// frontLease returns the lease of the first waiter in a wait queue, or 0 if the queue is empty or
// cannot be read.
func (n *nemesis) frontLease(line string) int64 {
	ctx, cancel := context.WithTimeout(n.t.Context(), time.Second)
	defer cancel()
	r, err := n.admin.Get(ctx, line+"/", clientv3.WithFirstCreate()...)
	if err != nil || len(r.Kvs) == 0 {
		return 0
	}
	return r.Kvs[0].Lease
}

// revoke revokes the lease of the first waiter in a wait queue.
func (n *nemesis) revoke() {
	ctx, cancel := context.WithTimeout(n.t.Context(), harness.WaitTimeout)
	defer cancel()
	line := n.anyClient().spec.Line
	for ctx.Err() == nil {
		lease := n.frontLease(line)
		if lease == 0 {
			continue
		}
		n.revoked[lease] = true // record the revocation even if its outcome is unknown
		if _, err := n.admin.Revoke(ctx, clientv3.LeaseID(lease)); err == nil {
			return
		}
	}
	n.t.Errorf("wait queue %s has been empty for %v", line, harness.WaitTimeout)
}

func (n *nemesis) String() string {
	var s string
	for _, f := range recipeFaults() {
		s += fmt.Sprintf("  %4d × %s\n", n.done[f.name], f.name)
	}
	return s
}

// stoppedWhile reports whether the named process was suspended in the given interval.
func stoppedWhile(all []suspension, name string, after, before time.Duration) bool {
	return slices.ContainsFunc(all, func(s suspension) bool {
		return s.name == name && after < s.from && s.to <= before
	})
}
