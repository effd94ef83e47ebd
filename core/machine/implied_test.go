package machine_test

import (
	"errors"
	"math/rand/v2"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/keyspace"
)

// newTenantRig returns a machine at the given level in which the user "tenant" has the permissions.
func newTenantRig(t *testing.T, level machine.Level, permissions ...*authpb.Permission) *rig {
	t.Helper()
	r := newRig(t, machine.Config{})
	r.rev = 1 << 40
	r.mustApply(machine.RaiseLevel, machine.EncodeRaiseLevel(level))
	changes := []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}},
		{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "tenant"}},
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "tenant"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "tenant", Role: "tenant"}},
	}
	for _, p := range permissions {
		changes = append(changes, &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{Name: "tenant", Perm: p}})
	}
	for _, change := range append(changes, &pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}) {
		r.mustApply(machine.AuthChange, marshal(t, change))
	}
	return r
}

// tenantMay reports whether the tenant may read and write key.
func (r *rig) tenantMay(key string) (may [2]bool) {
	r.t.Helper()
	p, err := r.m.Publish().Permit("tenant", r.rev)
	if err != nil {
		r.t.Fatal(err)
	}
	err = r.request("tenant", &pb.PutRequest{Key: []byte(key)})
	if err != nil && !errors.Is(err, auth.ErrPermissionDenied) {
		r.t.Fatal(err)
	}
	return [2]bool{p.Read([]byte(key), nil) == nil, err == nil}
}

func TestLockRecordsHaveThePermissionsOfTheirKeys(t *testing.T) {
	t.Parallel()
	keys := []string{"\x00", "!", "!a", "/", "/a", "/b", "0", "a", "a\x00", "a/b", "b", "\xff"}
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		var permissions []*authpb.Permission
		for range random.IntN(4) {
			i := random.IntN(len(keys))
			p := &authpb.Permission{PermType: authpb.Permission_Type(random.IntN(3)), Key: []byte(keys[i])}
			switch j := random.IntN(len(keys)); {
			case j > i:
				p.RangeEnd = []byte(keys[j])
			case j == 0:
				p.RangeEnd = []byte{0}
			}
			if !interval.Of(p.Key, p.RangeEnd).Contains([]byte(keyspace.ConsulLocks)) {
				permissions = append(permissions, p)
			}
		}
		before, after := newTenantRig(t, 2, permissions...), newTenantRig(t, 3, permissions...)
		writesSome := false
		for _, key := range keys {
			want := after.tenantMay(key)
			if strings.HasPrefix(key, "/") {
				want = [2]bool{}
			}
			writesSome = writesSome || want[1]
			if got := after.tenantMay(keyspace.ConsulLocks + key); got != want {
				t.Errorf("seed %d: may read and write the lock record of %q: got %v, want %v", seed, key, got, want)
			}
			if got := before.tenantMay(keyspace.ConsulLocks + key); got != [2]bool{} {
				t.Errorf("seed %d: at level 2, may read and write the lock record of %q: %v", seed, key, got)
			}
		}
		if got := after.tenantMay(keyspace.ConsulSessions + keyspace.NewSessionID("other")); got != [2]bool{} {
			t.Errorf("seed %d: may read and write another user's session: %v", seed, got)
		}
		if got := after.tenantMay(keyspace.ConsulSessions + keyspace.NewSessionID("tenant")); writesSome && got != [2]bool{true, true} {
			t.Errorf("seed %d: may read and write an own session: %v", seed, got)
		}
	}
}

func TestSessionsNeedPermissionToWriteAConsulKey(t *testing.T) {
	t.Parallel()
	r := newTenantRig(t, 3,
		&authpb.Permission{PermType: authpb.Permission_READ, Key: []byte("app")},
		&authpb.Permission{PermType: authpb.Permission_READWRITE, Key: []byte("/registry")})
	if got := r.tenantMay(keyspace.ConsulSessions + keyspace.NewSessionID("tenant")); got != [2]bool{} {
		t.Errorf("may read and write an own session: %v", got)
	}
	p, err := r.m.Publish().Permit("tenant", r.rev)
	if err != nil {
		t.Fatal(err)
	}
	if got := p.Readable(interval.From(nil)); len(got) != 2 {
		t.Errorf("readable ranges: got %v, want only the two that were granted", got)
	}
}
