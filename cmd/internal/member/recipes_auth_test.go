package member

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

func TestWaitingLockCalls(t *testing.T) {
	slot.Parallel(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	cfg := server.Default()
	cfg.DataDir, cfg.UnsafeNoFsync, cfg.Logger = t.TempDir(), true, slog.New(slog.DiscardHandler)
	cfg.ListenClientURLs, cfg.ListenPeerURLs = []string{"http://127.0.0.1:0"}, []string{"http://127.0.0.1:0"}
	cfg.BcryptCost = 4
	mountRecipes(&cfg)
	s, err := server.Open(ctx, cfg)
	check(s, err)
	defer s.Close(context.WithoutCancel(ctx))
	<-s.Ready()
	login := func(user string) *clientv3.Client {
		c, err := clientv3.New(clientv3.Config{Endpoints: s.ClientURLs(), Username: user, Password: user})
		check(c, err)
		t.Cleanup(func() { c.Close() })
		return c
	}
	setup := login("")
	for _, user := range []string{"root", "kept", "revoked", "deleted", "retrying"} {
		check(setup.UserAdd(ctx, user, user))
		check(setup.RoleAdd(ctx, user))
		check(setup.UserGrantRole(ctx, user, user))
		check(setup.RoleGrantPermission(ctx, user, user+"/", user+"0", clientv3.PermissionType(clientv3.PermReadWrite)))
	}
	check(setup.AuthEnable(ctx))
	root := login("root")
	await := func(prefix string, done func(*clientv3.GetResponse) bool) {
		t.Helper()
		for {
			r, err := root.Get(ctx, prefix, clientv3.WithPrefix(), clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
			check(r, err)
			if done(r) {
				return
			}
			<-time.After(5 * time.Millisecond)
		}
	}
	// The wait function makes root acquire the lock that is named after the user, and then makes
	// the user wait for that lock. It returns root's lock key and a channel for the result of the
	// user's call.
	wait := func(user string, withLease bool) (string, <-chan error) {
		c, request := login(user), &v3lockpb.LockRequest{Name: []byte(user)}
		held, err := v3lockpb.NewLockClient(root.ActiveConnection()).Lock(ctx, request)
		check(held, err)
		if withLease {
			lease, err := c.Grant(ctx, 3600)
			check(lease, err)
			request.Lease = int64(lease.ID)
		}
		done := make(chan error, 1)
		go func() {
			_, err := v3lockpb.NewLockClient(c.ActiveConnection()).Lock(ctx, request)
			done <- err
		}()
		await(user+"/", func(r *clientv3.GetResponse) bool { return r.Count == 2 })
		return string(held.GetKey()), done
	}

	// A Lock call that names no lease uses a temporary lease while it waits. Once the call holds
	// the lock, its key is moved to the lease whose ID is in the key's name.
	onOwnLease := func(r *clientv3.GetResponse) bool {
		kv := r.Kvs[len(r.Kvs)-1]
		return kv.Lease == keyspace.WaiterLease(string(kv.Key))
	}
	holder, done := wait("root", false)
	await("root/", func(r *clientv3.GetResponse) bool { return !onOwnLease(r) })
	check(root.Delete(ctx, holder))
	check(nil, <-done)
	await("root/", onOwnLease)

	// If a user loses permission while waiting for a lock, that user's call leaves the wait queue.
	// Other waiters are unaffected.
	holder, kept := wait("kept", true)
	_, revoked := wait("revoked", true)
	_, deleted := wait("deleted", true)
	await(keyspace.WaiterMarks, func(r *clientv3.GetResponse) bool { return r.Count == 3 })
	observer, err := v3electionpb.NewElectionClient(login("kept").ActiveConnection()).Observe(ctx, &v3electionpb.LeaderRequest{Name: []byte("kept")})
	check(observer, err)
	check(observer.Recv())
	check(root.UserRevokeRole(ctx, "revoked", "revoked"))
	check(root.UserDelete(ctx, "deleted"))
	for user, done := range map[string]<-chan error{"revoked": revoked, "deleted": deleted} {
		if err := <-done; err == nil || user == "deleted" && !strings.Contains(err.Error(), "was deleted") {
			t.Errorf("user %s got %v", user, err)
		}
		await(user+"/", func(r *clientv3.GetResponse) bool { return r.Count == 1 })
	}
	check(root.Delete(ctx, holder))
	check(nil, <-kept)
	check(observer.Recv())

	// Two Lock calls with the same lease share one key in the wait queue. They must be able to
	// leave the queue even if the store is too full to update that key's count of waiters.
	_, first := wait("retrying", true)
	var shared int64
	await("retrying/", func(r *clientv3.GetResponse) bool { shared = r.Kvs[1].Lease; return true })
	retry, second := v3lockpb.NewLockClient(login("retrying").ActiveConnection()), make(chan error, 1)
	go func() {
		_, err := retry.Lock(ctx, &v3lockpb.LockRequest{Name: []byte("retrying"), Lease: shared})
		second <- err
	}()
	await("retrying/", func(r *clientv3.GetResponse) bool { return r.Kvs[1].Version == 2 })
	await(keyspace.WaiterMarks, func(r *clientv3.GetResponse) bool { return r.Count == 2 })
	full := &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, MemberID: 1, Alarm: pb.AlarmType_NOSPACE}
	check(pb.NewMaintenanceClient(root.ActiveConnection()).Alarm(ctx, full))
	check(root.UserRevokeRole(ctx, "retrying", "retrying"))
	if <-first == nil || <-second == nil {
		t.Error("a call without permission got the lock")
	}
	await("retrying/", func(r *clientv3.GetResponse) bool { return r.Count == 1 })
}
