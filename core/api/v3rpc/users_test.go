package v3rpc

import (
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
)

func TestUsersAndRolesAreLimitedInNumber(t *testing.T) {
	some := &authpb.Permission{Key: []byte("k")}
	full := func(users, rolesOfUser, permissions int) *auth.State {
		all := slices.Repeat([]*authpb.User{{Options: &authpb.UserAddOptions{}}}, users)
		u := &authpb.User{Name: []byte("u"), Roles: make([]string, rolesOfUser)}
		r := &authpb.Role{Name: []byte("r"), KeyPermission: make([]*authpb.Permission, permissions)}
		for i := range r.KeyPermission {
			r.KeyPermission[i] = some
		}
		return auth.Restore(true, 1, append(all, u), []*authpb.Role{r})
	}
	roles := func(n int) *auth.State { return auth.Restore(true, 1, nil, slices.Repeat([]*authpb.Role{{}}, n)) }
	for _, c := range []struct {
		name     string
		last, no *auth.State
		r        *pb.InternalRaftRequest
	}{
		{"user", full(maxUsers-2, 0, 0), full(maxUsers-1, 0, 0), &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "x"}}},
		{"role", roles(maxUsers - 1), roles(maxUsers), &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "x"}}},
		{"role of a user", full(0, maxRolesPerUser-1, 0), full(0, maxRolesPerUser, 0), &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "u", Role: "r"}}},
		{"permission", full(0, 0, maxPermissions-1), full(0, 0, maxPermissions), &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "r", Perm: some}}},
	} {
		if err := checkAuthLimits(c.last, c.r); err != nil {
			t.Errorf("the last %s: %v", c.name, err)
		}
		if err := checkAuthLimits(c.no, deleteAlice); err != nil {
			t.Errorf("a deletion at the limit for a %s: %v", c.name, err)
		}
		if err := checkAuthLimits(c.no, c.r); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("one %s too many: %v", c.name, err)
		}
	}
}

func TestNamesOfUsersAndRolesHaveALimit(t *testing.T) {
	a := newAuthFixture(t)
	for size, want := range map[int]codes.Code{maxNameBytes: codes.OK, maxNameBytes + 1: codes.InvalidArgument} {
		_, user := a.auth.UserAdd(t.Context(), &pb.AuthUserAddRequest{Name: strings.Repeat("x", size)})
		_, role := a.auth.RoleAdd(t.Context(), &pb.AuthRoleAddRequest{Name: strings.Repeat("x", size)})
		if status.Code(user) != want || status.Code(role) != want {
			t.Errorf("%d bytes: %v, %v", size, user, role)
		}
	}
}
