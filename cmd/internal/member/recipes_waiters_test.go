package member

import (
	"context"
	"log/slog"
	"net/http"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

func TestAStoppingMemberWithdrawsItsWaiters(t *testing.T) {
	slot.Parallel(t)
	var client *clientv3.Client
	count := func() int64 {
		r, err := client.Get(t.Context(), "job/", clientv3.WithPrefix())
		if err != nil {
			t.Fatal(err)
		}
		return r.Count
	}
	left := int64(-1)
	cfg := server.Default()
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.Logger = t.TempDir(), true, slog.New(slog.DiscardHandler)
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	mountRecipes(&cfg)
	cfg.BeforeClose = append(cfg.BeforeClose, func() { left = count() })
	s, err := server.Open(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	<-s.Ready()
	if client, err = clientv3.New(clientv3.Config{Endpoints: s.ClientURLs()}); err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	defer s.Close(context.WithoutCancel(t.Context()))
	locks, request := v3lockpb.NewLockClient(client.ActiveConnection()), &v3lockpb.LockRequest{Name: []byte("job")}
	if _, err := locks.Lock(t.Context(), request); err != nil {
		t.Fatal(err)
	}
	overGRPC := make(chan error, 1)
	go func() {
		_, err := locks.Lock(t.Context(), request)
		overGRPC <- err
	}()
	go func() {
		if r, err := http.Post(s.ClientURLs()[0]+"/v1/locks/job?ttl=1h", "", nil); err == nil {
			r.Body.Close()
		}
	}()
	for count() != 3 {
		<-time.After(5 * time.Millisecond)
	}
	if err := s.Close(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := <-overGRPC; left != 1 || status.Code(err) != codes.Unavailable {
		t.Errorf("%d keys are left and the waiter got %v; want only the holder's key, and Unavailable", left, err)
	}
}
