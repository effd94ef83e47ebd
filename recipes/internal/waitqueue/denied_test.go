package waitqueue_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/recipes/internal/waitqueue"
)

func TestLostGrantDoesNotAffectOtherQueues(t *testing.T) {
	for _, marked := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			m, ctx := membertest.Open(t), t.Context()
			root := m.EnableAuth(t, "app")
			membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "job/", "lost/")
			membertest.Grant(t, root, "app", authpb.Permission_READ, keyspace.WaiterMarks)
			app := m.Login(t, "app")
			go waitqueue.SweepFor(ctx, app, asApp)
			synctest.Wait()
			waiter := func(prefix string) waitqueue.Config {
				return waitqueue.Config{Session: longSession(t, app), Prefix: prefix, Park: !marked, Shared: marked, Borrowed: marked}
			}
			holder := must.Have(waitqueue.Enter(ctx, waitqueue.Config{
				Session: longSession(t, root), Prefix: "job/",
			}))(t)
			must.Have(waitqueue.Enter(ctx, waitqueue.Config{Session: longSession(t, root), Prefix: "lost/"}))(t)
			denied, early := enterLater(ctx, waiter("lost/")), enterLater(ctx, waiter("job/"))
			// time the next steps to fall between two renewals of the short lease.
			<-time.After(time.Second / 4)
			revoke := &pb.AuthRoleRevokePermissionRequest{Role: "app", Key: []byte("lost/"), RangeEnd: []byte("lost0")}
			must.Have(pb.NewAuthClient(root.Conn()).RoleRevokePermission(ctx, revoke))(t)
			waiting, leave := context.WithCancel(ctx)
			late := enterLater(waiting, waiter("job/"))
			<-time.After(expiry)
			wantKeys(t, root, "job/", 3)
			if marked {
				wantKeys(t, root, keyspace.WaiterMarks, 2)
			}
			if err := errors.Join(holder.Leave(ctx), <-early); err != nil {
				t.Error(err)
			}
			leave()
			if err := <-late; !errors.Is(err, context.Canceled) {
				t.Errorf("the later waiter got %v; want it to wait until it is cancelled", err)
			}
			if <-denied == nil {
				t.Error("the waiter without a grant was served")
			}
			membertest.Grant(t, root, "app", authpb.Permission_READWRITE, "lost/")
			<-time.After(time.Second)
			wantKeys(t, root, "lost/", 1)
		})
	}
}
