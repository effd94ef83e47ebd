package v3rpc

import (
	"context"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestARevocationFailsOnlyTheRevokedClientsRequestInFlight(t *testing.T) {
	add := func(name, key string) auth.Change {
		return auth.Change{Add: &enroll.Identity{
			Kind: enroll.Client, Name: name, Key: enroll.Sum([]byte(key)),
			Roles: []string{"app"},
		}}
	}
	put := &pb.PutRequest{Key: []byte("a/1")}
	txn := &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestPut{RequestPut: put}}}}
	calls := map[string]struct {
		writes int64
		call   func(context.Context, pb.KVClient) error
	}{
		"put": {1, func(ctx context.Context, kv pb.KVClient) error { return errorOf(kv.Put(ctx, put)) }},
		"txn": {1, func(ctx context.Context, kv pb.KVClient) error { return errorOf(kv.Txn(ctx, txn)) }},
		"range": {0, func(ctx context.Context, kv pb.KVClient) error {
			return errorOf(kv.Range(ctx, &pb.RangeRequest{Key: put.Key}))
		}},
	}
	revoke, revokeOther := auth.Change{Revoke: "client:app"}, auth.Change{Revoke: "client:job"}
	for name, c := range map[string]struct {
		changes []auth.Change
		want    error
	}{
		"another is revoked":         {[]auth.Change{revokeOther}, nil},
		"another is replaced":        {[]auth.Change{add("job", "3")}, nil},
		"revoked":                    {[]auth.Change{revoke}, rpctypes.ErrGRPCAuthOldRevision},
		"revoked before another":     {[]auth.Change{revoke, revokeOther}, rpctypes.ErrGRPCAuthOldRevision},
		"replaced":                   {[]auth.Change{add("app", "3")}, rpctypes.ErrGRPCAuthOldRevision},
		"revoked and enrolled again": {[]auth.Change{revoke, add("app", "3")}, rpctypes.ErrGRPCAuthOldRevision},
	} {
		for method, m := range calls {
			inBubble(t, name+"/"+method, func(a *authFixture) {
				a.enable()
				a.enrollment(add("app", "1"))
				a.enrollment(add("job", "2"))
				app, before := a.asIdentity("client:app", "1"), a.node.View()

				// The changes are applied after the call is authenticated, and before it is executed.
				a.node.late.Store(new(func() {
					for _, change := range c.changes {
						a.enrollment(change)
					}
				}))
				a.expect(method, m.call(a.Context(), app.kv), c.want)

				after, want := a.node.View(), m.writes
				if c.want != nil {
					want = 0
				}
				if got := after.KV.Rev() - before.KV.Rev(); got != want {
					a.Errorf("got %d writes, want %d", got, want)
				}
				if after.Auth.Revision == before.Auth.Revision {
					a.Error("the auth revision did not rise")
				}
			})
		}
	}
}

func TestAWriteOutlastsTheDeletionOfAnotherUser(t *testing.T) {
	a := newAuthFixture(t)
	a.enable()
	alice, put := a.as("alice"), &pb.PutRequest{Key: []byte("a/1")}
	a.meanwhile(1, deleteBob)
	a.expect("bob is deleted", errorOf(a.kv.Put(alice, put)), nil)
	a.meanwhile(1, deleteAlice)
	a.expect("alice is deleted", errorOf(a.kv.Put(alice, put)), rpctypes.ErrGRPCAuthOldRevision)
}
