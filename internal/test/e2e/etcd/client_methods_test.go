package etcd

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.etcd.io/etcd/client/v3/kubernetes"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// callError wraps the error of a failed call in a row of the test table.
type callError struct{ error }

// ok returns v, or aborts the current row of the test table if err is not nil.
func ok[T any](v T, err error) T {
	if err != nil {
		panic(callError{err})
	}
	return v
}

// outcome runs row and returns its result or error as text.
func outcome(row func() any) (text string) {
	defer func() {
		switch failed := recover().(type) {
		case nil:
		case callError:
			text = rpctypes.ErrorDesc(failed.error)
		default:
			panic(failed)
		}
	}()
	return fmt.Sprint(row())
}

// TestEveryEtcdClientMethodWorks calls each method once, in dependency order. client_test.go covers
// the important methods in depth. The test fails if a newer client adds a method that is missing
// from the table.
func TestEveryEtcdClientMethodWorks(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	ctx := harness.Within(t, 2*harness.WaitTimeout)
	cl := harness.Connect(t, c.Endpoints()...)
	first := c.Members[0].Client
	var root *clientv3.Client
	var lease clientv3.LeaseID
	var learner uint64
	read := func(key string) string { return string(ok(cl.Get(ctx, key)).Kvs[0].Value) }
	done := func(any) any { return "done" }

	called := map[string]bool{}
	for _, row := range []struct {
		method string
		want   any
		do     func() any
	}{
		{"KV.Put", 0, func() any { return len(ok(cl.Put(ctx, "a", "1", clientv3.WithPrevKV())).PrevKv.GetValue()) }},
		{"KV.Get", "1", func() any { return read("a") }},
		{"KV.GetStream", "1", func() any {
			return string(ok(clientv3.GetStreamToGetResponse(ok(cl.GetStream(ctx, "a", clientv3.WithPrefix())))).Kvs[0].Value)
		}},
		{"KV.Do", "1", func() any {
			return string(ok(cl.Do(ctx, clientv3.OpPut("a", "2", clientv3.WithPrevKV()))).Put().PrevKv.Value)
		}},
		{"KV.Txn", true, func() any {
			return ok(cl.Txn(ctx).If(clientv3.Compare(clientv3.Value("a"), "=", "2")).Then(clientv3.OpPut("b", "1")).Else(clientv3.OpDelete("a")).Commit()).Succeeded
		}},
		{"KV.Delete", 1, func() any { return ok(cl.Delete(ctx, "b")).Deleted }},
		{"KV.Compact", rpctypes.ErrorDesc(rpctypes.ErrGRPCFutureRev), func() any { return ok(cl.Compact(ctx, 1<<40)) }},

		{"Watcher.Watch", "3", func() any {
			r := <-cl.Watch(ctx, "a", clientv3.WithRev(ok(cl.Put(ctx, "a", "3")).Header.Revision))
			return string(r.Events[0].Kv.Value)
		}},
		{"Watcher.RequestProgress", true, func() any {
			answers := cl.Watch(ctx, "never", clientv3.WithCreatedNotify())
			<-answers
			ok(0, cl.RequestProgress(ctx))
			r := <-answers
			return r.IsProgressNotify()
		}},
		{"Watcher.Close", false, func() any {
			w := clientv3.NewWatcher(cl)
			answers := w.Watch(ctx, "a", clientv3.WithCreatedNotify())
			<-answers
			ok(0, w.Close())
			_, more := <-answers
			return more
		}},

		{"Lease.Grant", 60, func() any { r := ok(cl.Grant(ctx, 60)); lease = r.ID; return r.TTL }},
		{"Lease.KeepAliveOnce", 60, func() any { return ok(cl.KeepAliveOnce(ctx, lease)).TTL }},
		{"Lease.KeepAlive", 60, func() any { return (<-ok(cl.KeepAlive(ctx, lease))).TTL }},
		{"Lease.TimeToLive", "c", func() any {
			ok(cl.Put(ctx, "c", "1", clientv3.WithLease(lease)))
			return string(ok(cl.TimeToLive(ctx, lease, clientv3.WithAttachedKeys())).Keys[0])
		}},
		{"Lease.Leases", 1, func() any { return len(ok(cl.Leases(ctx)).Leases) }},
		{"Lease.Revoke", 0, func() any { ok(cl.Revoke(ctx, lease)); return ok(cl.Get(ctx, "c")).Count }},
		{"Lease.Close", nil, func() any { return clientv3.NewLease(cl).Close() }},

		{"Cluster.MemberList", 1, func() any { return len(ok(cl.MemberList(ctx)).Members) }},
		{"Cluster.MemberAddAsLearner", true, func() any {
			r := ok(cl.MemberAddAsLearner(ctx, []string{"http://" + harness.FreePort(t)}))
			learner = r.Member.ID
			return r.Member.IsLearner
		}},
		{"Cluster.MemberPromote", rpctypes.ErrorDesc(rpctypes.ErrGRPCLearnerNotReady), func() any { return ok(cl.MemberPromote(ctx, learner)) }},
		{"Cluster.MemberUpdate", 2, func() any {
			return len(ok(cl.MemberUpdate(ctx, learner, []string{"http://" + harness.FreePort(t)})).Members)
		}},
		{"Cluster.MemberRemove", 1, func() any { return len(ok(cl.MemberRemove(ctx, learner)).Members) }},
		{"Cluster.MemberAdd", rpctypes.ErrorDesc(rpctypes.ErrGRPCPeerURLExist), func() any {
			return ok(cl.MemberAdd(ctx, []string{"http://" + c.Members[0].Peer}))
		}},

		{"Maintenance.Status", "3.7.3", func() any { return ok(cl.Status(ctx, first)).Version }},
		{"Maintenance.AlarmList", 0, func() any { return len(ok(cl.AlarmList(ctx)).Alarms) }},
		// An empty AlarmMember disarms all alarms.
		{"Maintenance.AlarmDisarm", 0, func() any { return len(ok(cl.AlarmDisarm(ctx, new(clientv3.AlarmMember))).Alarms) }},
		{"Maintenance.Defragment", "done", func() any { return done(ok(cl.Defragment(ctx, first))) }},
		{"Maintenance.HashKV", true, func() any { return ok(cl.HashKV(ctx, first, 0)).Hash != 0 }},
		{"Maintenance.Downgrade", rpctypes.ErrorDesc(rpctypes.ErrGRPCInvalidDowngradeTargetVersion), func() any {
			return ok(cl.Downgrade(ctx, clientv3.DowngradeValidate, "3.1.0"))
		}},
		// A snapshot consists of 512-byte sectors and a 32-byte checksum.
		{"Maintenance.Snapshot", 32, func() any { return ok(io.Copy(io.Discard, ok(cl.Snapshot(ctx)))) % 512 }},
		{"Maintenance.SnapshotWithVersion", "3.7.0", func() any {
			r := ok(cl.SnapshotWithVersion(ctx))
			ok(io.Copy(io.Discard, r.Snapshot))
			return r.Version
		}},
		{"Maintenance.MoveLeader", rpctypes.ErrorDesc(rpctypes.ErrGRPCBadLeaderTransferee), func() any { return ok(cl.MoveLeader(ctx, 7)) }},

		{"a client's Sync", 1, func() any { ok(0, cl.Sync(ctx)); return len(cl.Endpoints()) }},
		{"concurrency's locks", true, func() any {
			mine, other := ok(concurrency.NewSession(cl)), ok(concurrency.NewSession(cl))
			defer mine.Close()
			other.Orphan() // stop renewing the lease without revoking it
			lock := concurrency.NewLocker(mine, "lock")
			lock.Lock()
			defer lock.Unlock()
			return errors.Is(concurrency.NewMutex(other, "lock").TryLock(ctx), concurrency.ErrLocked)
		}},
		{"concurrency's memory", "3+", func() any {
			ok(concurrency.NewSTM(cl, func(s concurrency.STM) error {
				s.Put("a", s.Get("a")+"+")
				s.Del("b")
				return nil
			}, concurrency.WithAbortContext(ctx), concurrency.WithIsolation(concurrency.SerializableSnapshot), concurrency.WithPrefetch("a")))
			return read("a")
		}},
		{"Kubernetes' client", "true 1 1 false new", func() any {
			k := ok(kubernetes.New(clientv3.Config{Endpoints: c.Endpoints(), DialTimeout: harness.WaitTimeout}))
			defer k.Close()
			put := ok(k.Kubernetes.OptimisticPut(ctx, "/registry/a", []byte("new"), 0, kubernetes.PutOptions{}))
			list := ok(k.Kubernetes.List(ctx, "/registry/", kubernetes.ListOptions{Limit: 5}))
			count := ok(k.Kubernetes.Count(ctx, "/registry/", kubernetes.CountOptions{}))
			late := ok(k.Kubernetes.OptimisticDelete(ctx, "/registry/a", put.Revision-1, kubernetes.DeleteOptions{GetOnFailure: true}))
			got := ok(k.Kubernetes.Get(ctx, "/registry/a", kubernetes.GetOptions{Revision: put.Revision}))
			return fmt.Sprint(put.Succeeded, " ", len(list.Kvs), " ", count, " ", late.Succeeded, " ", string(got.KV.Value))
		}},

		{"Auth.UserAdd", "done", func() any { return done(ok(cl.UserAdd(ctx, "root", "r"))) }},
		{"Auth.UserAddWithOptions", "done", func() any {
			return done(ok(cl.UserAddWithOptions(ctx, "cert", "", &clientv3.UserAddOptions{NoPassword: true})))
		}},
		{"Auth.UserChangePassword", "done", func() any { return done(ok(cl.UserChangePassword(ctx, "root", "s"))) }},
		{"Auth.RoleAdd", "done", func() any { ok(cl.RoleAdd(ctx, "root")); return done(ok(cl.RoleAdd(ctx, "app"))) }},
		{"Auth.RoleGrantPermission", "done", func() any {
			return done(ok(cl.RoleGrantPermission(ctx, "app", "a", "c", clientv3.PermissionType(clientv3.PermReadWrite))))
		}},
		{"Auth.UserGrantRole", "done", func() any {
			ok(cl.UserGrantRole(ctx, "root", "root"))
			return done(ok(cl.UserGrantRole(ctx, "cert", "app")))
		}},
		{"Auth.AuthEnable", "done", func() any { return done(ok(cl.AuthEnable(ctx))) }},
		{"Auth.AuthStatus", true, func() any { return ok(cl.AuthStatus(ctx)).Enabled }},
		{"Auth.Authenticate", true, func() any {
			root = ok(clientv3.New(clientv3.Config{
				Endpoints: c.Endpoints(), Username: "root", Password: "s", DialTimeout: harness.WaitTimeout,
			}))
			return ok(cl.Authenticate(ctx, "root", "s")).Token != ""
		}},
		{"Auth.RoleGet", 1, func() any { return len(ok(root.RoleGet(ctx, "app")).Perm) }},
		{"Auth.RoleList", "[app root]", func() any { return ok(root.RoleList(ctx)).Roles }},
		{"Auth.UserGet", "[app]", func() any { return ok(root.UserGet(ctx, "cert")).Roles }},
		{"Auth.UserList", "[cert root]", func() any { return ok(root.UserList(ctx)).Users }},
		{"Auth.RoleRevokePermission", "done", func() any { return done(ok(root.RoleRevokePermission(ctx, "app", "a", "c"))) }},
		{"Auth.UserRevokeRole", "done", func() any { return done(ok(root.UserRevokeRole(ctx, "cert", "app"))) }},
		{"Auth.RoleDelete", "done", func() any { return done(ok(root.RoleDelete(ctx, "app"))) }},
		{"Auth.UserDelete", "done", func() any { return done(ok(root.UserDelete(ctx, "cert"))) }},
		{"Auth.AuthDisable", "3+", func() any { ok(root.AuthDisable(ctx)); ok(0, root.Close()); return read("a") }},
	} {
		called[row.method] = true
		if got := outcome(row.do); got != fmt.Sprint(row.want) {
			t.Fatalf("%s: %s, want %v", row.method, got, row.want)
		}
	}
	for _, api := range []reflect.Type{
		reflect.TypeFor[clientv3.KV](), reflect.TypeFor[clientv3.Watcher](), reflect.TypeFor[clientv3.Lease](),
		reflect.TypeFor[clientv3.Cluster](), reflect.TypeFor[clientv3.Maintenance](), reflect.TypeFor[clientv3.Auth](),
	} {
		for method := range api.Methods() {
			if name := api.Name() + "." + method.Name; !called[name] {
				t.Errorf("%s is never called: add a row for it", name)
			}
		}
	}
}
