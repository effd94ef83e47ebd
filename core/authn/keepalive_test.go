package authn_test

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/testutil/must"
)

func TestAnOpenKeepAliveStreamEndsWithItsPermission(t *testing.T) {
	t.Parallel()
	m := &loginModel{gate: openGate(t)}
	must.Do(t, m.begin(t))
	users, key := pb.NewAuthClient(m.plain), []byte("/a")
	must.Have(users.UserAdd(m.root, &pb.AuthUserAddRequest{Name: "ann", Password: "secret"}))(t)
	must.Have(users.RoleGrantPermission(m.root, &pb.AuthRoleGrantPermissionRequest{
		Name: "dev", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: key},
	}))(t)
	must.Have(users.UserGrantRole(m.root, &pb.AuthUserGrantRoleRequest{User: "ann", Role: "dev"}))(t)
	must.Have(pb.NewLeaseClient(m.plain).LeaseGrant(m.root, &pb.LeaseGrantRequest{ID: 1, TTL: 600}))(t)
	must.Have(pb.NewKVClient(m.plain).Put(m.root, &pb.PutRequest{Key: key, Lease: 1}))(t)

	stream, err := pb.NewLeaseClient(m.certs["ann"]).LeaseKeepAlive(t.Context())
	must.Do(t, err)
	must.Do(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	must.Have(stream.Recv())(t)
	must.Have(users.UserRevokeRole(m.root, &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "dev"}))(t)
	must.Do(t, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	if r, err := stream.Recv(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("after the revocation: %v, %v", r, err)
	}
}
