package auth_test

import (
	"errors"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestUnknownRunnerIsToldToUseABackupToken(t *testing.T) {
	for _, c := range []struct{ user, want string }{
		{"client:backup.b1", "--for backup --name backup.b1'"},
		{"client:app", "--for client --name app --role ROLE' and the client's roles"},
	} {
		if got := auth.New().Refuse(c.user, "key"); !strings.HasSuffix(got.Message, c.want) {
			t.Errorf("%s: got %q, want the remedy %s", c.user, got.Message, c.want)
		}
	}
}

func TestBackupNeedsTheRoleAndEveryKey(t *testing.T) {
	read := func(key, end string) []*authpb.Permission {
		return []*authpb.Permission{{Key: []byte(key), RangeEnd: []byte(end)}}
	}
	roles := []*authpb.Role{
		{Name: []byte("all"), KeyPermission: read("\x00", "\x00")},
		{Name: []byte("low"), KeyPermission: read("\x00", "m")},
		{Name: []byte(auth.BackupRole), KeyPermission: read("m", "\x00")},
	}
	for _, c := range []struct {
		roles []string
		want  error
	}{
		{[]string{auth.Root}, nil},
		{[]string{"all", auth.BackupRole}, nil},
		{[]string{"low", auth.BackupRole}, nil},
		{[]string{"all"}, auth.ErrPermissionDenied},
		{[]string{auth.BackupRole}, auth.ErrPermissionDenied},
	} {
		s := auth.Restore(true, 5, []*authpb.User{{Name: []byte("u"), Roles: c.roles}}, roles)
		if err := s.CheckBackup("u"); !errors.Is(err, c.want) {
			t.Errorf("a user with the roles %v: got %v, want %v", c.roles, err, c.want)
		}
		if s.CheckBackup("") == nil || s.CheckBackup("unknown") == nil {
			t.Error("an anonymous or unknown user may take backups")
		}
	}
}

func TestAmongIdentitiesOnlyClientsMayTakeBackups(t *testing.T) {
	c := newCluster(t)
	c.State = auth.Restore(true, 5, c.Users(), []*authpb.Role{
		{Name: []byte(auth.BackupRole), KeyPermission: []*authpb.Permission{{Key: []byte{0}, RangeEnd: []byte{0}}}},
	})
	for _, kind := range []enroll.Kind{enroll.Agent, enroll.Link, enroll.Client} {
		user := enroll.User(kind, "a")
		c.must(redemption(c.token(enroll.Grant{Kind: kind, Name: "a", Roles: []string{auth.BackupRole}}), "a", user))
		if err := c.CheckBackup(user); (err == nil) != (kind == enroll.Client) {
			t.Errorf("%s: %v", user, err)
		}
		c.must(auth.Change{Revoke: user})
		if c.CheckBackup(user) == nil {
			t.Errorf("%s may take backups after its revocation", user)
		}
	}
}
