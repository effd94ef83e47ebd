package node

import (
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/machine"
)

// A read that joined a barrier in progress would miss the writes acknowledged since that barrier
// started.
func TestReadDoesNotJoinStartedBarrier(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		before, err := m.joinBarrier()
		if err != nil {
			t.Fatal(err)
		}
		asked := make(chan struct{})
		// This event runs after the barrier has started.
		m.inbox.post(event{call: func(*Stepper) { close(asked) }})
		<-asked
		after, err := m.joinBarrier()
		if err != nil {
			t.Fatal(err)
		}
		if after == before {
			t.Error("the second read joined the barrier of the first")
		}
		<-before.done
		<-after.done
	})
}

func TestALeaseCanBeRenewedOnceItsGrantWasAcknowledged(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newClusterOn(t, 1, func(c *Config) { c.NoSync = true })[0]
		var missing, id atomic.Int64
		var wg sync.WaitGroup
		const each = 500
		for range 16 {
			wg.Go(func() {
				for range each {
					n := id.Add(1)
					b, err := proto.Marshal(&pb.LeaseGrantRequest{TTL: 60, ID: n})
					if err == nil {
						_, err = m.Propose(t.Context(), machine.LeaseGrant, b, "", 0)
					}
					if err != nil {
						t.Error(err)
						return
					}
					if _, err := m.RenewLease(t.Context(), n); errors.Is(err, ErrLeaseNotFound) {
						missing.Add(1)
					}
				}
			})
		}
		wg.Wait()
		if n := missing.Load(); n > 0 {
			t.Errorf("%d of %d leases were not found right after they were granted", n, id.Load())
		}
	})
}

// Each time the leader is paused, the clock that times leases falls further behind the member's
// clock.
func TestLeasesAreListedByExpiryAfterTheLeaderWasPaused(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		m := newCluster(t, 1)[0]
		m.inbox.post(event{call: func(s *Stepper) { s.leases.stopped += time.Hour }})
		for i, ttl := range []int64{1800, 600, 1200} {
			body, err := proto.Marshal(&pb.LeaseGrantRequest{ID: int64(i + 1), TTL: ttl})
			if err == nil {
				_, err = m.Propose(t.Context(), machine.LeaseGrant, body, "", 0)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if got, err := m.LeasesByExpiry(t.Context()); err != nil || !slices.Equal(got, []int64{2, 3, 1}) {
			t.Errorf("got %d, %v; want 2, 3, 1", got, err)
		}
	})
}
