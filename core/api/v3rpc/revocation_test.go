package v3rpc

import (
	"runtime"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
)

func TestAWatcherDoesNotEscapeARevocation(t *testing.T) {
	inBubble(t, "canceled with unread events", func(a *authFixture) {
		w := a.stalledWatch(a.node.View)
		a.apply(appMay(authpb.WRITE, "a/", "a0"))
		a.write("a/1")
		synctest.Wait()
		w.requests <- &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CancelRequest{CancelRequest: &pb.WatchCancelRequest{}}}
		synctest.Wait()
		w.expect(a, "b -0")
	})
	inBubble(t, "created at the same moment", func(a *authFixture) {
		var overtake atomic.Bool
		w := a.stalledWatch(func() *machine.View {
			v := a.node.View()
			if overtake.Swap(false) {
				a.apply(appMay(authpb.WRITE, "a/", "a0"))
				a.write("b")
				// Let the sending goroutine run first if it can. synctest.Wait would hang while
				// that goroutine waits for a lock.
				for range 10_000 {
					runtime.Gosched()
				}
			}
			return v
		})
		w.expect(a, "b")
		overtake.Store(true)
		w.requests <- watchOf("a/2")
		w.read()
		a.write("a/2")
		w.expect(a, "")
	})
}

func TestRecreatedPasswordlessUserIsDifferentUser(t *testing.T) {
	a := newAuthFixture(t)
	a.apply(deleteAlice, usersOn, addAlice)
	stands, lasts := a.server.StreamContext(a.request("alice")), a.server.LongLivedContext(a.request("alice"))
	a.expect("without a role", a.server.MayRead(stands, "a/"), access.ErrForbidden)
	a.apply(grantApp)
	a.expect("with a role", a.server.MayRead(stands, "a/"), nil)
	a.expect("a lasting request", errorOf(permit(lasts, a.node.View())), nil)
	a.apply(deleteAlice, addAlice)
	for range 2 {
		a.expect("added again", a.server.MayRead(stands, "a/"), access.ErrUnauthenticated)
		a.expect("a lasting request", errorOf(permit(lasts, a.node.View())), rpctypes.ErrGRPCUserEmpty)
		a.apply(grantApp)
	}
}

func TestUserRecreatedWithinSnapshotIsDifferentUser(t *testing.T) {
	users := []*authpb.User{{Name: []byte("certificate")}, {Name: []byte("password"), Password: []byte("hash")}}
	before := auth.Restore(true, 5, users, nil)
	for _, c := range []struct {
		user     string
		revision uint64
		holds    bool
	}{{"certificate", 5, true}, {"certificate", 6, true}, {"certificate", 7, false}, {"password", 7, true}} {
		caller := access.Caller{User: c.user}
		if got := snapshotUser(before, caller).matches(auth.Restore(true, c.revision, users, nil), caller); got != c.holds {
			t.Errorf("%s after a snapshot at revision %d: the proof holds = %t, want %t", c.user, c.revision, got, c.holds)
		}
	}
}
