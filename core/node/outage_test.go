package node

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// Renewals and reads that are sent to a dead leader, or during an election, must wait for the next
// leader instead of failing. etcd's client pauses for half a second after a failed keep-alive, so
// repeated failures can let a lease expire.
func TestPendingRenewalsAndReadsSurviveLeaderDeath(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		ms := newCluster(t, 3)
		body, err := proto.Marshal(&pb.LeaseGrantRequest{ID: 7, TTL: 60})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ms[0].Propose(t.Context(), machine.LeaseGrant, body, "", 0); err != nil {
			t.Fatal(err)
		}
		rounds := 3
		if testing.Short() {
			rounds = 1
		}
		for range rounds {
			leader := ms[0]
			for _, m := range ms {
				m.get(t, "") // wait until the member has applied the grant
				if m.Leader() == m.ID() {
					leader = m
				}
			}
			var wg sync.WaitGroup
			var over atomic.Bool
			for _, m := range ms {
				if m == leader {
					continue
				}
				node := m.Node
				wg.Go(func() {
					for ; !over.Load(); <-time.After(time.Millisecond) {
						if ttl, err := node.RenewLease(t.Context(), 7); ttl != 60 || err != nil {
							t.Errorf("renewal by %s: %d, %v", m.cfg.Name, ttl, err)
							return
						}
					}
				})
				wg.Go(func() {
					for ; !over.Load(); <-time.After(time.Millisecond) {
						if err := node.ReadBarrier(t.Context()); err != nil {
							t.Errorf("read by %s: %v", m.cfg.Name, err)
							return
						}
					}
				})
			}
			was := leader.ID()
			hurried, cancel := context.WithCancel(t.Context())
			cancel()
			// This context leaves no time for a leadership transfer.
			if err := leader.Close(hurried); err != nil {
				t.Error(err)
			}
			leader.Node = nil
			for _, m := range ms {
				for m != leader && (m.Leader() == 0 || m.Leader() == was) {
					<-time.After(time.Millisecond)
				}
			}
			over.Store(true)
			wg.Wait()
			leader.restart(t)
			leader.ready(t)
		}
	})
}
