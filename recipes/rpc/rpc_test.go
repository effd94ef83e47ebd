package rpc_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/goleak"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/recipes/election"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/lock"
	pbe "github.com/musterhq/muster/recipes/rpc/v3electionpb"
	pbl "github.com/musterhq/muster/recipes/rpc/v3lockpb"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// These tests run against both Muster's services and etcd's.
func TestServices(t *testing.T) {
	recipetest.OnEach(t, func(t *testing.T, cluster *mustertest.Cluster) {
		c := cluster.Client()
		t.Run("a lock shares its queue with package lock", func(t *testing.T) { locks(t, c) })
		t.Run("a disconnected waiter leaves the queue", func(t *testing.T) { goneWaiter(t, c) })
		t.Run("an election shares its queue with package election", func(t *testing.T) { elections(t, c) })
		t.Run("refusals have etcd's texts", func(t *testing.T) { refusals(t, c) })
	})
}

func grant(t *testing.T, c *sdk.Client) int64 {
	t.Helper()
	l, err := c.Grant(t.Context(), time.Minute)
	if err != nil {
		t.Fatal(err)
	}
	return l.ID
}

func locks(t *testing.T, c *sdk.Client) {
	service, lease := pbl.NewLockClient(c.Conn()), grant(t, c)
	ours, err := lock.NewMutex(recipetest.Session(t, c), "locks").Lock(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	type outcome struct {
		r   *pbl.LockResponse
		err error
	}
	locked := make(chan outcome, 1)
	go func() {
		r, err := service.Lock(t.Context(), &pbl.LockRequest{Name: []byte("locks"), Lease: lease})
		locked <- outcome{r, err}
	}()
	recipetest.AwaitKeys(t, c, "locks", 2)
	select {
	case <-locked:
		t.Error("two hold the lock")
	default:
	}
	if err := ours.Unlock(t.Context()); err != nil {
		t.Fatal(err)
	}
	got := <-locked
	if want := fmt.Sprintf("locks/%x", lease); got.err != nil || string(got.r.GetKey()) != want || got.r.GetHeader().GetRevision() == 0 {
		t.Fatalf("got %v, %v; want key %s", got.r, got.err, want)
	}
	again, err := service.Lock(t.Context(), &pbl.LockRequest{Name: []byte("locks"), Lease: lease})
	if err != nil || string(again.GetKey()) != string(got.r.GetKey()) {
		t.Errorf("locking again with the lease: %v, %v", again, err)
	}
	if _, err := service.Unlock(t.Context(), &pbl.UnlockRequest{Key: got.r.GetKey()}); err != nil {
		t.Fatal(err)
	}
	// A call without a lease gets a one-minute lease that is not renewed.
	own, err := service.Lock(t.Context(), &pbl.LockRequest{Name: []byte("locks")})
	if err != nil {
		t.Fatal(err)
	}
	kv, err := c.Get(t.Context(), string(own.GetKey()))
	if err != nil || kv.Count != 1 {
		t.Fatal(kv, err)
	}
	if l, err := c.TimeToLive(t.Context(), kv.KVs[0].Lease, false); err != nil || l.Granted != time.Minute {
		t.Errorf("its lease is %+v, %v", l, err)
	}
}

func goneWaiter(t *testing.T, c *sdk.Client) {
	if _, err := lock.NewMutex(recipetest.Session(t, c), "gone").Lock(t.Context()); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	failed := make(chan error)
	lease := grant(t, c)
	go func() {
		_, err := pbl.NewLockClient(c.Conn()).Lock(ctx, &pbl.LockRequest{Name: []byte("gone"), Lease: lease})
		failed <- err
	}()
	recipetest.AwaitKeys(t, c, "gone", 2)
	cancel()
	if err := <-failed; err == nil {
		t.Error("acquired the lock while another client holds it")
	}
	recipetest.AwaitKeys(t, c, "gone", 1)
}

func elections(t *testing.T, c *sdk.Client) {
	service, name := pbe.NewElectionClient(c.Conn()), []byte("elections")
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	seen, err := service.Observe(ctx, &pbe.LeaderRequest{Name: name})
	if err != nil {
		t.Fatal(err)
	}
	see := func(want string) {
		t.Helper()
		if r, err := seen.Recv(); err != nil || string(r.GetKv().GetValue()) != want {
			t.Fatalf("observed %v, %v; want %s", r, err, want)
		}
	}
	won, err := service.Campaign(t.Context(), &pbe.CampaignRequest{Name: name, Lease: grant(t, c), Value: []byte("a")})
	if err != nil {
		t.Fatal(err)
	}
	see("a")
	if _, err := service.Proclaim(t.Context(), &pbe.ProclaimRequest{Leader: won.GetLeader(), Value: []byte("A")}); err != nil {
		t.Fatal(err)
	}
	see("A")
	next := make(chan error, 1)
	go func() {
		_, err := election.New(recipetest.Session(t, c), "elections").Campaign(t.Context(), []byte("b"))
		next <- err
	}()
	recipetest.AwaitKeys(t, c, "elections", 2)
	l, err := service.Leader(t.Context(), &pbe.LeaderRequest{Name: name})
	if kv := l.GetKv(); err != nil || string(kv.GetValue()) != "A" || kv.GetCreateRevision() != won.GetLeader().GetRev() || kv.GetLease() != won.GetLeader().GetLease() || kv.GetVersion() != 2 {
		t.Errorf("leader %v, %v; want that of %v", l, err, won)
	}
	if _, err := service.Resign(t.Context(), &pbe.ResignRequest{Leader: won.GetLeader()}); err != nil {
		t.Fatal(err)
	}
	if err := <-next; err != nil {
		t.Fatal(err)
	}
	see("b")
	if _, err := service.Proclaim(t.Context(), &pbe.ProclaimRequest{Leader: won.GetLeader(), Value: []byte("?")}); status.Convert(err).Message() != "election: not leader" {
		t.Errorf("proclaiming after resigning: %v", err)
	}
}

func refusals(t *testing.T, c *sdk.Client) {
	locks, elections := pbl.NewLockClient(c.Conn()), pbe.NewElectionClient(c.Conn())
	for _, tc := range []struct {
		call func() error
		want string
	}{
		{func() error {
			_, err := locks.Lock(t.Context(), &pbl.LockRequest{Name: []byte("x"), Lease: 4711})
			return err
		}, rpctypes.ErrorDesc(rpctypes.ErrGRPCLeaseNotFound)},
		{func() error {
			_, err := locks.Unlock(t.Context(), &pbl.UnlockRequest{})
			return err
		}, rpctypes.ErrorDesc(rpctypes.ErrGRPCEmptyKey)},
		{func() error {
			_, err := elections.Leader(t.Context(), &pbe.LeaderRequest{Name: []byte("nobody")})
			return err
		}, "election: no leader"},
		{func() error {
			_, err := elections.Resign(t.Context(), &pbe.ResignRequest{})
			return err
		}, `"leader" field must be provided`},
	} {
		if err := tc.call(); !strings.Contains(status.Convert(err).Message(), tc.want) {
			t.Errorf("got %v; want %q", err, tc.want)
		}
	}
}
