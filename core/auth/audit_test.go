package auth_test

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestOnlyTheExactPermissionMakesAnAuditor(t *testing.T) {
	const mark = "_muster/auditor/v1" // roles store it, so it must not change
	for _, c := range []struct {
		kind     authpb.Permission_Type
		key, end string
		want     bool
	}{
		{authpb.Permission_READ, mark, "", true},
		{authpb.Permission_WRITE, mark, "", false},
		{authpb.Permission_READWRITE, mark, "", false},
		{authpb.Permission_READ, mark, mark + "\x00", false},
		{authpb.Permission_READ, mark, "\x00", false},
		{authpb.Permission_READ, mark + "/", "", false},
		{authpb.Permission_READ, "_muster/", "_muster0", false},
		{authpb.Permission_READ, "\x00", "\x00", false},
		{authpb.Permission_READWRITE, "\x00", "\x00", false},
	} {
		p := &authpb.Permission{PermType: c.kind, Key: []byte(c.key), RangeEnd: []byte(c.end)}
		s := auth.Restore(true, 5,
			[]*authpb.User{{Name: []byte("other")}, {Name: []byte("u"), Roles: []string{"auditor"}}},
			[]*authpb.Role{{Name: []byte("auditor"), KeyPermission: []*authpb.Permission{p}}})
		if err := s.CheckAudit("u"); (err == nil) != c.want {
			t.Errorf("with %v: got %v, want an auditor: %t", p, err, c.want)
		}
		if s.CheckAdmin("u") == nil || s.CheckBackup("u") == nil {
			t.Errorf("%v lets its holder administer or take backups", p)
		}
		for _, user := range []string{"", "other", "unknown"} {
			if s.CheckAudit(user) == nil {
				t.Errorf("%q is an auditor", user)
			}
		}
	}
}

func TestAmongIdentitiesOnlyClientsAreAuditors(t *testing.T) {
	c := newCluster(t)
	c.State = auth.Restore(true, 5, c.Users(), []*authpb.Role{
		{Name: []byte("review"), KeyPermission: []*authpb.Permission{auth.AuditPermission()}},
	})
	roles := []string{"review"}
	for _, kind := range []enroll.Kind{enroll.Agent, enroll.Link, enroll.Client} {
		user := enroll.User(kind, "a")
		c.must(redemption(c.token(enroll.Grant{Kind: kind, Name: "a", Roles: roles}), "a", user))
		if err := c.CheckAudit(user); (err == nil) != (kind == enroll.Client) {
			t.Errorf("%s: %v", user, err)
		}
		c.must(auth.Change{Revoke: user})
		if c.CheckAudit(user) == nil {
			t.Errorf("%s is an auditor after its revocation", user)
		}
	}

	rights := enroll.Rights{Roles: roles, LocalRoles: roles}
	c.must(auth.Change{Group: &enroll.GroupChange{Name: "fleet", Create: true, Grant: rights}})
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Agent, Group: "fleet"}), "h", "h"))
	for _, user := range []string{enroll.User(enroll.Agent, "h"), enroll.LocalUser("h")} {
		if len(c.User(user).GetRoles()) == 0 || c.CheckAudit(user) == nil {
			t.Errorf("%s lacks its group's role, or is an auditor", user)
		}
	}
}
