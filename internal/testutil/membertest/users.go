package membertest

import (
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/sdk"
)

// Password is the password of the users that [Member.EnableAuth] creates.
const Password = "secret"

// EnableAuth creates root and the named users, each with an empty role of the same name, and
// enables authentication. It returns a client that is logged in as root.
func (m *Member) EnableAuth(t *testing.T, names ...string) *sdk.Client {
	t.Helper()
	check := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	ctx, auth := t.Context(), pb.NewAuthClient(m.Client(t).Conn())
	for _, name := range append([]string{"root"}, names...) {
		check(auth.RoleAdd(ctx, &pb.AuthRoleAddRequest{Name: name}))
		check(auth.UserAdd(ctx, &pb.AuthUserAddRequest{Name: name, Password: Password}))
		check(auth.UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: name, Role: name}))
	}
	check(auth.AuthEnable(ctx, &pb.AuthEnableRequest{}))
	return m.Login(t, "root")
}

// Login opens a client for a user that [Member.EnableAuth] created. The client is closed when the
// test ends.
func (m *Member) Login(t *testing.T, name string) *sdk.Client {
	t.Helper()
	c, err := sdk.Open(t.Context(), sdk.Config{Endpoints: []string{"member:1"}, Dial: m.Dial, Username: name, Password: Password})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c
}

// Grant gives a role a permission for each prefix.
func Grant(t *testing.T, root *sdk.Client, role string, kind authpb.Permission_Type, prefixes ...string) {
	t.Helper()
	for _, prefix := range prefixes {
		perm := &authpb.Permission{PermType: kind, Key: []byte(prefix), RangeEnd: []byte(sdk.PrefixEnd(prefix))}
		if _, err := pb.NewAuthClient(root.Conn()).RoleGrantPermission(t.Context(), &pb.AuthRoleGrantPermissionRequest{Name: role, Perm: perm}); err != nil {
			t.Fatal(err)
		}
	}
}
