package authn_test

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestAnOpenKeepAliveStreamEndsWithItsPermission(t *testing.T) {
	t.Parallel()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	m := &loginModel{gate: openGate(t)}
	must(nil, m.begin(t))
	users, key := pb.NewAuthClient(m.plain), []byte("/a")
	must(users.UserAdd(m.root, &pb.AuthUserAddRequest{Name: "ann", Password: "secret"}))
	must(users.RoleGrantPermission(m.root, &pb.AuthRoleGrantPermissionRequest{Name: "dev", Perm: &authpb.Permission{PermType: authpb.Permission_READWRITE, Key: key}}))
	must(users.UserGrantRole(m.root, &pb.AuthUserGrantRoleRequest{User: "ann", Role: "dev"}))
	must(pb.NewLeaseClient(m.plain).LeaseGrant(m.root, &pb.LeaseGrantRequest{ID: 1, TTL: 600}))
	must(pb.NewKVClient(m.plain).Put(m.root, &pb.PutRequest{Key: key, Lease: 1}))

	stream, err := pb.NewLeaseClient(m.certs["ann"]).LeaseKeepAlive(t.Context())
	must(nil, err)
	must(nil, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	must(stream.Recv())
	must(users.UserRevokeRole(m.root, &pb.AuthUserRevokeRoleRequest{Name: "ann", Role: "dev"}))
	must(nil, stream.Send(&pb.LeaseKeepAliveRequest{ID: 1}))
	if r, err := stream.Recv(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("after the revocation: %v, %v", r, err)
	}
}
