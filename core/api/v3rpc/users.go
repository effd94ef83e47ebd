package v3rpc

import (
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
)

// Limits on users and roles. They are needed because users and roles count against no quota, and
// their permissions are recomputed after each change. The member that receives a request enforces
// the limits. Entries that already exceed them are kept.
const (
	maxUsers        = auth.MaxUsers
	maxRolesPerUser = 1_000
	maxPermissions  = auth.MaxPermissions
	maxNameBytes    = auth.MaxNameBytes
)

// checkAuthLimits returns an error if a change would exceed the limits on users and roles.
func checkAuthLimits(s *auth.State, r *pb.InternalRaftRequest) error {
	full := func(what string, most int) error {
		return status.Errorf(codes.ResourceExhausted, "muster: %s: the limit is %d", what, most)
	}
	switch {
	case len(r.GetAuthUserAdd().GetName()) > maxNameBytes, len(r.GetAuthRoleAdd().GetName()) > maxNameBytes:
		return status.Errorf(codes.InvalidArgument, "muster: the name is too long: the limit is %d bytes", maxNameBytes)
	case r.AuthUserAdd != nil && len(s.Users()) >= maxUsers:
		return full("too many users", maxUsers)
	case r.AuthRoleAdd != nil && len(s.Roles()) >= maxUsers:
		return full("too many roles", maxUsers)
	case r.AuthUserGrantRole != nil && len(s.User(r.AuthUserGrantRole.User).GetRoles()) >= maxRolesPerUser:
		return full("the user has too many roles", maxRolesPerUser)
	case r.AuthRoleGrantPermission != nil && len(s.Role(r.AuthRoleGrantPermission.Name).GetKeyPermission()) >= maxPermissions:
		return full("the role has too many permissions (grant key ranges instead)", maxPermissions)
	}
	return nil
}
