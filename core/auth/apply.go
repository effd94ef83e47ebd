package auth

import (
	"bytes"
	"cmp"
	"encoding/base64"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"
)

// Apply returns the state after the auth request in r, without modifying s. It returns s itself if
// the request changes nothing.
func (s *State) Apply(r *pb.InternalRaftRequest) (*State, error) {
	if id, _ := s.identityOf(managedUser(r)); id != nil && id.Group != "" {
		return nil, fmt.Errorf("%w: its roles are those of the host group %s; see 'muster ctl host-group'", ErrIdentity, id.Group)
	} else if id != nil {
		return nil, fmt.Errorf("%w: to remove it, run 'muster ctl identity revoke %s'; "+
			"'user grant-role' and 'user revoke-role' change its roles, "+
			"and so does a token from 'muster ctl token create --for %s --name %s --role ROLE'",
			ErrIdentity, id.User(), id.Kind, id.Name)
	}
	switch {
	case r.AuthEnable != nil:
		return s.enable()
	case r.AuthDisable != nil:
		return s.disable(), nil
	case r.AuthUserAdd != nil:
		return s.addUser(r.AuthUserAdd)
	case r.AuthUserDelete != nil:
		return s.deleteUser(r.AuthUserDelete.Name)
	case r.AuthUserChangePassword != nil:
		return s.changePassword(r.AuthUserChangePassword)
	case r.AuthUserGrantRole != nil:
		return s.withSameCredentials(s.grantRole(r.AuthUserGrantRole.User, r.AuthUserGrantRole.Role))
	case r.AuthUserRevokeRole != nil:
		return s.withSameCredentials(s.revokeRole(r.AuthUserRevokeRole.Name, r.AuthUserRevokeRole.Role))
	case r.AuthRoleAdd != nil:
		return s.withSameCredentials(s.addRole(r.AuthRoleAdd.Name))
	case r.AuthRoleDelete != nil:
		return s.withSameCredentials(s.deleteRole(r.AuthRoleDelete.Role))
	case r.AuthRoleGrantPermission != nil:
		return s.withSameCredentials(s.grantPermission(r.AuthRoleGrantPermission.Name, r.AuthRoleGrantPermission.Perm))
	case r.AuthRoleRevokePermission != nil:
		return s.withSameCredentials(s.revokePermission(r.AuthRoleRevokePermission))
	}
	return nil, fmt.Errorf("%w: the request contains no change to users or roles", ErrMalformed)
}

// managedUser returns the name of the user that r changes, or "".
func managedUser(r *pb.InternalRaftRequest) string {
	return cmp.Or(r.AuthUserAdd.GetName(), r.AuthUserDelete.GetName(), r.AuthUserChangePassword.GetName(), r.AuthUserGrantRole.GetUser(), r.AuthUserRevokeRole.GetName())
}

// enable turns authentication on. As in etcd, it does not raise the auth revision. A request that
// was submitted before this change and is applied after it is still rejected, because it carries no
// user.
func (s *State) enable() (*State, error) {
	if s.Enabled {
		return s, nil
	}
	root := s.User(Root)
	switch {
	case root == nil:
		return nil, ErrRootUserNotExist
	case !isRoot(root):
		return nil, ErrRootRoleNotExist
	}
	n := s.next()
	n.Enabled, n.Revision = true, s.Revision
	return n, nil
}

func (s *State) disable() *State {
	if !s.Enabled {
		return s
	}
	n := s.next()
	n.Enabled = false
	return n
}

func isRoot(u *authpb.User) bool {
	_, ok := slices.BinarySearch(u.Roles, Root)
	return ok
}

func (s *State) addUser(r *pb.AuthUserAddRequest) (*State, error) {
	if r.Name == "" {
		return nil, ErrUserEmpty
	}
	if s.User(r.Name) != nil {
		return nil, ErrUserExists
	}
	u := &authpb.User{Name: []byte(r.Name), Options: &authpb.UserAddOptions{NoPassword: r.GetOptions().GetNoPassword()}}
	var err error
	if !u.Options.NoPassword {
		u.Password, err = decodeHash(r.Password, r.HashedPassword)
	}
	if err != nil {
		return nil, err
	}
	return s.withUser(u, false), nil
}

// decodeHash decodes the password hash of an etcd request. It rejects a plaintext password.
func decodeHash(plain, hashed string) ([]byte, error) {
	if plain != "" {
		return nil, fmt.Errorf("%w: the password is not hashed", ErrMalformed)
	}
	hash, err := base64.StdEncoding.DecodeString(hashed)
	if err != nil {
		return nil, fmt.Errorf("%w: the password hash is not valid base64", ErrMalformed)
	}
	return hash, nil
}

func (s *State) deleteUser(name string) (*State, error) {
	if s.Enabled && name == Root {
		return nil, ErrInvalidManagement
	}
	u := s.User(name)
	if u == nil {
		return nil, ErrUserNotFound
	}
	return s.withUser(u, true), nil
}

func (s *State) changePassword(r *pb.AuthUserChangePasswordRequest) (*State, error) {
	old := s.User(r.Name)
	if old == nil {
		return nil, ErrUserNotFound
	}
	u := proto.CloneOf(old)
	u.Password = nil
	if !u.Options.NoPassword {
		var err error
		if u.Password, err = decodeHash(r.Password, r.HashedPassword); err != nil {
			return nil, err
		}
	}
	return s.withUser(u, false), nil
}

// grantRole grants a role to a user. As in etcd, the root role can be granted even if it was never
// added.
func (s *State) grantRole(user, role string) (*State, error) {
	old := s.User(user)
	if old == nil {
		return nil, ErrUserNotFound
	}
	if role != Root && s.Role(role) == nil {
		return nil, ErrRoleNotFound
	}
	i, granted := slices.BinarySearch(old.Roles, role)
	if granted {
		return s, nil
	}
	u := proto.CloneOf(old)
	u.Roles = slices.Insert(u.Roles, i, role)
	return s.withUser(u, false), nil
}

func (s *State) revokeRole(user, role string) (*State, error) {
	if s.Enabled && user == Root && role == Root {
		return nil, ErrInvalidManagement
	}
	old := s.User(user)
	if old == nil {
		return nil, ErrUserNotFound
	}
	if !slices.Contains(old.Roles, role) {
		return nil, ErrRoleNotGranted
	}
	return s.withUser(withoutRole(old, role), false), nil
}

func withoutRole(old *authpb.User, role string) *authpb.User {
	u := proto.CloneOf(old)
	u.Roles = slices.DeleteFunc(u.Roles, func(r string) bool { return r == role })
	return u
}

func (s *State) addRole(name string) (*State, error) {
	if name == "" {
		return nil, ErrRoleEmpty
	}
	if s.Role(name) != nil {
		return nil, ErrRoleExists
	}
	return s.withRole(&authpb.Role{Name: []byte(name)}, false), nil
}

// deleteRole deletes a role and revokes it from all users, identities, tokens and groups, so that
// they do not inherit a later role of the same name.
func (s *State) deleteRole(name string) (*State, error) {
	if s.Enabled && name == Root {
		return nil, ErrInvalidManagement
	}
	role := s.Role(name)
	if role == nil {
		return nil, ErrRoleNotFound
	}
	if err := s.checkNoUnixUserHas(name); err != nil {
		return nil, err
	}
	n := s.withRole(role, true)
	n.enrolled.removeRole(name)
	n.users = slices.Clone(s.users)
	for i, u := range n.users {
		if slices.Contains(u.Roles, name) {
			n.users[i] = withoutRole(u, name)
			n.sum += digest(n.users[i]) - digest(u)
		}
	}
	return n, nil
}

func (s *State) grantPermission(role string, p *authpb.Permission) (*State, error) {
	if p == nil {
		return nil, ErrPermissionNotGiven
	}
	if !validRange(p.Key, p.RangeEnd) {
		return nil, ErrInvalidManagement
	}
	old := s.Role(role)
	if old == nil {
		return nil, ErrRoleNotFound
	}
	r := proto.CloneOf(old)
	same := func(q *authpb.Permission) bool {
		return bytes.Equal(q.Key, p.Key) && bytes.Equal(q.RangeEnd, p.RangeEnd)
	}
	if i := slices.IndexFunc(r.KeyPermission, same); i >= 0 {
		r.KeyPermission[i].PermType = p.PermType
	} else {
		r.KeyPermission = append(r.KeyPermission, proto.CloneOf(p))
		slices.SortStableFunc(r.KeyPermission, func(a, b *authpb.Permission) int { return bytes.Compare(a.Key, b.Key) })
	}
	return s.withRole(r, false), nil
}

// validRange reports whether a range can match any key. Granting an empty range is almost certainly
// a mistake, and must not appear to succeed.
func validRange(key, end []byte) bool {
	return len(key) > 0 && (len(end) == 0 || bytes.Compare(key, end) < 0 || isOpenEnd(end))
}

func isOpenEnd(end []byte) bool { return len(end) == 1 && end[0] == 0 }

func (s *State) revokePermission(q *pb.AuthRoleRevokePermissionRequest) (*State, error) {
	old := s.Role(q.Role)
	if old == nil {
		return nil, ErrRoleNotFound
	}
	r := proto.CloneOf(old)
	r.KeyPermission = slices.DeleteFunc(r.KeyPermission, func(p *authpb.Permission) bool {
		return bytes.Equal(p.Key, q.Key) && bytes.Equal(p.RangeEnd, q.RangeEnd)
	})
	if len(r.KeyPermission) == len(old.KeyPermission) {
		return nil, ErrPermissionNotGranted
	}
	return s.withRole(r, false), nil
}
