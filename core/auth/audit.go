package auth

import (
	"errors"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// AuditPermission returns the permission that makes a role's holders auditors.
func AuditPermission() *authpb.Permission {
	return &authpb.Permission{PermType: authpb.Permission_READ, Key: []byte(keyspace.Auditors)}
}

// IsAuditPermission reports whether p is exactly AuditPermission. A range that covers the key does not
// count, because a role that reads all keys must not gain a right.
func IsAuditPermission(p *authpb.Permission) bool {
	return p.PermType == authpb.Permission_READ && string(p.Key) == keyspace.Auditors && len(p.RangeEnd) == 0
}

// CheckAudit returns an error unless the user may list everyone's rights. Besides root, a user may do
// so who has a role with AuditPermission. Among identities, that counts only for clients.
//
// The state machine must not call it, because old logs must replay with the results that they had.
func (s *State) CheckAudit(user string) error {
	if err := s.CheckAdmin(user); !errors.Is(err, ErrPermissionDenied) {
		return err
	}
	u := s.User(user)
	if id := s.liveIdentity(u); id != nil && id.Kind != enroll.Client {
		return ErrPermissionDenied
	}
	for _, name := range u.Roles {
		if slices.ContainsFunc(s.Role(name).GetKeyPermission(), IsAuditPermission) {
			return nil
		}
	}
	return ErrPermissionDenied
}
