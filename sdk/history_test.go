package sdk_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/sdk"
)

func openOn(t *testing.T, b *binding.Binding, n *membertest.Network, endpoints ...string) *sdk.Client {
	t.Helper()
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: endpoints, Dial: n.Dial, Internal: clientinfo.Options{Binding: b}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

func hasKey(t *testing.T, m *membertest.Member, key string) bool {
	t.Helper()
	r, err := m.Client(t).Get(t.Context(), key)
	if err != nil {
		t.Fatal(err)
	}
	return len(r.KVs) > 0
}

func TestNewHistoryWithTheSameClusterIDEndsSessionsAndWatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n membertest.Network
		old, fresh := membertest.Open(t), membertest.Open(t)
		for range 10 { // advance the new cluster beyond the old cluster's revision
			if _, err := fresh.Client(t).Put(t.Context(), "k", nil); err != nil {
				t.Fatal(err)
			}
		}
		n.Set("a:1", old)
		c := openOn(t, nil, &n, "a:1")
		s, err := sdk.NewSession(t.Context(), c, sdk.WithTTL(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		defer s.Orphan()
		if c.History() != old.View().History.String() || c.History() == "" {
			t.Errorf("History() = %q, want %v", c.History(), old.View().History)
		}
		first := func(watch func(func(sdk.WatchBatch, error) bool)) (err error) {
			for _, err = range watch {
				break
			}
			return err
		}
		running := make(chan error)
		go func() { running <- first(c.Watch(t.Context(), "k")) }()
		late := c.Watch(t.Context(), "k", sdk.WithRev(2))
		synctest.Wait()

		n.Set("a:1", fresh)
		if _, err := c.Put(s.Context(), "guarded", nil); !errors.Is(err, sdk.ErrSessionLost) || hasKey(t, fresh, "guarded") {
			t.Errorf("a write of the old session: got %v, stored: %v", err, hasKey(t, fresh, "guarded"))
		}
		for _, err := range []error{<-running, first(late)} {
			if !errors.Is(err, sdk.ErrOtherCluster) || !errors.Is(err, sdk.ErrCompacted) {
				t.Errorf("a watch from before the restore got %v", err)
			}
		}
		if !errors.Is(s.Err(), sdk.ErrOtherCluster) || c.History() != fresh.View().History.String() {
			t.Errorf("session: %v; history %q", s.Err(), c.History())
		}
		if _, err := c.Put(t.Context(), "next", nil); err != nil || !hasKey(t, fresh, "next") {
			t.Errorf("write to the new cluster: %v", err)
		}
	})
}

func TestStrictClientAndRelayAvoidOtherCluster(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var n membertest.Network
		own, stranger := membertest.Open(t), membertest.Open(t)
		ctx, shared := t.Context(), binding.New(binding.Config{Policy: binding.Strict})
		n.Set("a:1", own)
		first, second := openOn(t, shared, &n, "a:1", "b:1"), openOn(t, shared, &n, "a:1", "b:1")
		if _, err := first.Get(ctx, "k"); err != nil {
			t.Fatal(err)
		}
		n.Set("a:1", nil)
		n.Set("b:1", stranger)
		relay, put := pb.NewKVClient(second.Relay()), &pb.PutRequest{Key: []byte("k")}
		for range 3 {
			if _, err := second.Put(ctx, "k", nil); !errors.Is(err, sdk.ErrOtherCluster) {
				t.Errorf("put: got %v", err)
			}
			if _, err := relay.Put(ctx, put); status.Code(err) != codes.Unavailable {
				t.Errorf("relayed put: got %v", err)
			}
			if _, err := pb.NewWatchClient(second.Relay()).Watch(ctx); status.Code(err) != codes.Unavailable {
				t.Errorf("relayed watch: got %v", err)
			}
			time.Sleep(binding.SuccessorDelay)
		}
		n.Set("a:1", own)
		time.Sleep(10 * time.Second)
		expecting := metadata.AppendToOutgoingContext(ctx, historyid.Key, stranger.View().History.String())
		if _, err := relay.Put(expecting, put); status.Code(err) != codes.FailedPrecondition || hasKey(t, own, "k") {
			t.Errorf("relayed put with another history ID: got %v", err)
		}
		if _, err := relay.Put(ctx, put); err != nil || !hasKey(t, own, "k") || hasKey(t, stranger, "k") {
			t.Errorf("relayed put after the cluster returned: got %v; written to the other cluster: %v", err, hasKey(t, stranger, "k"))
		}
	})
}
