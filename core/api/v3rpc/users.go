package v3rpc

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
)

// Users and roles count for no quota, and what one of them may do is worked out anew after each change. So there is an end to
// how many there are. The member that takes the request refuses more; what was stored before stays.
const (
	maxUsers        = 100_000 // and as many roles
	maxRolesOfUser  = 1_000
	maxPermissions  = 10_000 // of a role
	maxNameOfAnyone = 4 << 10
)

// roomFor refuses a change that would go beyond these limits.
func roomFor(s *auth.State, r *pb.InternalRaftRequest) error {
	full := func(what string, most int) error {
		return status.Errorf(codes.ResourceExhausted, "muster: %s: there may be %d", what, most)
	}
	switch {
	case len(r.GetAuthUserAdd().GetName()) > maxNameOfAnyone, len(r.GetAuthRoleAdd().GetName()) > maxNameOfAnyone:
		return status.Errorf(codes.InvalidArgument, "muster: the name is too long: it may have %d bytes", maxNameOfAnyone)
	case r.AuthUserAdd != nil && len(s.Users()) >= maxUsers:
		return full("too many users", maxUsers)
	case r.AuthRoleAdd != nil && len(s.Roles()) >= maxUsers:
		return full("too many roles", maxUsers)
	case r.AuthUserGrantRole != nil && len(s.User(r.AuthUserGrantRole.User).GetRoles()) >= maxRolesOfUser:
		return full("the user has too many roles", maxRolesOfUser)
	case r.AuthRoleGrantPermission != nil && len(s.Role(r.AuthRoleGrantPermission.Name).GetKeyPermission()) >= maxPermissions:
		return full("the role has too many permissions: grant ranges of keys", maxPermissions)
	}
	return nil
}
