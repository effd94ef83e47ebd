package waitqueue_test

import (
	"context"
	"encoding/hex"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/recipetest"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
	"github.com/musterhq/muster/recipes/lock"
	"github.com/musterhq/muster/sdk"
)

// asApp is the Users value for a server whose client is already logged in as its only user.
var asApp = waitqueue.Users{
	Of: func(context.Context) string { return "app" },
	As: func(ctx context.Context, _ string) context.Context { return ctx },
}

func TestMarksTakeThePermissionOfTheirKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m, ctx := membertest.Open(t), t.Context()
		root := m.EnableAuth(t, "app", "other")
		membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "job/")
		membertest.Grant(t, root, "app", authpb.Permission_READ, keyspace.WaiterMarks)
		membertest.Grant(t, root, "other", authpb.Permission_READWRITE, "_muster/")
		server, other := m.Login(t, "app"), m.Login(t, "other")
		go waitqueue.SweepFor(ctx, server, asApp)
		synctest.Wait()
		must.Have(waitqueue.Enter(ctx, waitqueue.Config{Session: longSession(t, root), Prefix: "job/"}))(t)
		waiter, leave := context.WithCancel(ctx)
		call := enterLater(waiter, borrowed(t, server, longSession(t, root).Lease()))
		defer func() { leave(); <-call; synctest.Wait() }()
		<-time.After(time.Minute)
		mark, ok := must.Have(root.Get(ctx, keyspace.WaiterMarks, sdk.WithPrefix()))(t).First()
		if !ok {
			t.Fatal("the waiter has no mark")
		}

		_, forge := other.Put(ctx, mark.Key+"00", nil, sdk.WithLease(longSession(t, other).Lease()))
		_, remove := other.Delete(ctx, mark.Key)
		_, removeAll := other.Delete(ctx, "_muster/", sdk.WithPrefix())
		_, store := server.Put(ctx, mark.Key+"00", []byte("data"), sdk.WithLease(mark.Lease))
		for i, err := range []error{forge, remove, removeAll, store, other.Revoke(ctx, mark.Lease)} {
			if !errors.Is(err, sdk.ErrPermissionDenied) {
				t.Errorf("request %d: got %v; want ErrPermissionDenied", i, err)
			}
		}
		wantKeys(t, root, "job/", 2)
		must.Have(root.Delete(ctx, mark.Key))(t)
		<-time.After(time.Second)
		wantKeys(t, root, "job/", 1)
	})
}

func TestAMarkFromAnotherHistoryIsIgnored(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := membertest.Open(t).Client(t), t.Context()
		go waitqueue.SweepFor(ctx, c, asApp)
		synctest.Wait()
		must.Have(c.Put(ctx, "job/a", nil))(t)
		if rev := must.Have(c.Put(ctx, "job/b", nil))(t).Header.Revision; rev != 3 {
			t.Fatalf("got revision %d", rev)
		}
		for i, history := range []string{"", "other", c.History()} {
			mark := keyspace.WaiterMarks + "3/job/b/0." + hex.EncodeToString([]byte(history+" app"))
			must.Have(c.Put(ctx, mark, nil))(t)
			must.Have(c.Delete(ctx, mark))(t)
			<-time.After(time.Second)
			wantKeys(t, c, "job/", []int64{2, 2, 1}[i])
		}
	})
}

func TestAnAbandonedKeyIsSweptOnlyIfItWaitsInItsOwnQueue(t *testing.T) {
	// Both keys are under job//. The HTTP API gives the second to the name "job//", where it is
	// held.
	for _, tc := range []struct {
		prefix, lane string
		want         int64
	}{{"job/", "/", 0}, {"job//", "", 1}} {
		synctest.Test(t, func(t *testing.T) {
			c, ctx := membertest.Open(t).Client(t), t.Context()
			go waitqueue.Sweep(ctx, c)
			synctest.Wait()
			must.Have(lock.NewMutex(longSession(t, c), "job").Lock(ctx))(t)
			must.Have(c.Put(ctx, "job//1", nil, sdk.WithLease(longSession(t, c).Lease())))(t)
			cfg := borrowed(t, c, longSession(t, c).Lease())
			cfg.Prefix, cfg.Lane = tc.prefix, tc.lane
			waiting, leave := context.WithCancel(ctx)
			call := enterLater(waiting, cfg)
			defer func() { leave(); <-call; synctest.Wait() }()
			<-time.After(time.Second)
			must.Have(c.Delete(ctx, "job//1"))(t)
			<-time.After(time.Second)
			must.Have(c.Delete(ctx, keyspace.WaiterMarks, sdk.WithPrefix()))(t)
			<-time.After(time.Second)
			wantKeys(t, c, "job//", tc.want)
		})
	}
}

func TestHolderWithoutGrantNoticesKeyDeletion(t *testing.T) {
	for _, deleted := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, ctx := membertest.Open(t), t.Context()
			root := m.EnableAuth(t, "app")
			membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "job/")
			s := recipetest.Session(t, m.Login(t, "app"), sdk.WithTTL(time.Minute))
			l := must.Have(lock.NewMutex(s, "job").Lock(ctx))(t)
			<-time.After(time.Second)
			revoke := &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("job/"), RangeEnd: []byte("job0")}
			must.Have(pb.NewAuthClient(root.Conn()).RoleRevokePermission(ctx, revoke))(t)
			limit, keys := time.Minute, int64(1)
			if deleted {
				limit, keys = time.Second, 0
				must.Have(root.Delete(ctx, l.Key()))(t)
			}
			select {
			case <-l.Context().Done():
				wantKeys(t, root, "job/", keys)
			case <-time.After(limit):
				t.Errorf("key deleted: %v; the holder was not notified", deleted)
			}
		})
	}
}

func TestARetryKeepsThePlaceIfTheFirstCallGivesUpAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, ctx := membertest.Open(t).Client(t), t.Context()
		go waitqueue.Sweep(ctx, c)
		synctest.Wait()
		holder := must.Have(waitqueue.Enter(ctx, waitqueue.Config{Session: longSession(t, c), Prefix: "job/"}))(t)
		lease := longSession(t, c).Lease()
		waiting, leave := context.WithCancel(ctx)
		first := enterLater(waiting, borrowed(t, c, lease))
		before := must.Have(c.Get(ctx, "job/"))(t).Header.Revision
		time.AfterFunc(10*time.Millisecond, leave)
		retry := enterLater(ctx, borrowed(t, c, lease))
		<-first
		if r := must.Have(c.Get(ctx, "job/", sdk.WithPrefix(), sdk.WithMaxCreateRev(before)))(t); len(r.KVs) != 2 {
			t.Errorf("got %+v; want the waiter in its place", r.KVs)
		}
		if err := errors.Join(holder.Leave(ctx), <-retry); err != nil {
			t.Error(err)
		}
		synctest.Wait()
	})
}
