package v3rpc

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/prometheus/client_golang/prometheus/testutil"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
)

// watchUntilRefused opens one stream for each watch, and returns how many were admitted and why the
// next one was not.
func watchUntilRefused(ctx context.Context, t *testing.T, conn *grpc.ClientConn) (admitted int, reason string) {
	t.Helper()
	for ; admitted < 1000; admitted++ {
		s, err := pb.NewWatchClient(conn).Watch(ctx)
		if err != nil {
			t.Fatal(err)
		}
		_ = s.Send(watchAllData(0)) // Recv reports the error
		r, err := s.Recv()
		if err != nil {
			t.Fatalf("released SDKs would retry this refusal for ever: %v", err)
		}
		if r.Canceled {
			return admitted, r.CancelReason
		}
	}
	return admitted, ""
}

func TestAWatchLimitIsReportedAndBlocksNoRenewal(t *testing.T) {
	for limit, c := range map[string]struct {
		streams uint32
		pool    int64
		want    error
	}{
		"memory":  {DefaultMaxConcurrentStreams, 1 << 20, watch.ErrNoRoom},
		"streams": {100, 1 << 30, errNoStream},
	} {
		t.Run(limit, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				n := newFakeNode(t, machine.Config{})
				own, s := serve(t, n, func(cfg *Config) { cfg.MaxConcurrentStreams = c.streams })
				s.limits.ledger = budget.New(testBudget).NewLedger(c.pool)
				a := &authFixture{t, own, pb.NewAuthClient(own), pb.NewKVClient(own), n, s}
				a.addUsers()
				conn, heavy := a.dialAsClient(), a.as("heavy")
				watching, stop := context.WithCancel(heavy)
				defer stop()
				admitted, reason := watchUntilRefused(watching, t, conn)
				if reason != c.want.Error() || !strings.Contains(reason, "watcher limit") {
					t.Errorf("after %d watches the reason is %q, want %q", admitted, reason, c.want)
				}
				if got := testutil.ToFloat64(s.guard.metrics.refused.vec.WithLabelValues(limit)); got != 1 {
					t.Errorf("%v refusals were counted, want 1", got)
				}

				leases := pb.NewLeaseClient(conn)
				mustCall(t, leases.LeaseGrant, heavy, &pb.LeaseGrantRequest{ID: 1, TTL: 5})
				renewals, err := leases.LeaseKeepAlive(heavy)
				if err != nil {
					t.Fatal(err)
				}
				_ = renewals.Send(&pb.LeaseKeepAliveRequest{ID: 1}) // Recv reports the error
				if r, err := renewals.Recv(); r.GetTTL() != 5 {
					t.Errorf("a renewal beside the watches: %v, %v", r, err)
				}

				stop()
				synctest.Wait()
				if again, _ := watchUntilRefused(heavy, t, conn); again != admitted {
					t.Errorf("%d watches were admitted after the first ones ended, want %d", again, admitted)
				}
			})
		})
	}
}

func TestThePoolForWatchesGrowsWithTheMembersMemory(t *testing.T) {
	for memory, watches := range map[int64]int64{64 << 20: 3_200, 512 << 20: 6_000, 4 << 30: 50_000} {
		if pool, _ := poolSizes(memory); pool/(streamCost+1<<10) < watches || pool > max(memory, leastMemory)/3 {
			t.Errorf("with %d MiB the pool has %d MiB, want room for %d watches in a third", memory>>20, pool>>20, watches)
		}
	}
}
