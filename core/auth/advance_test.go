package auth_test

import (
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestAnAuthenticationOutlastsOnlyChangesOfRights(t *testing.T) {
	type request = pb.InternalRaftRequest
	s := auth.New()
	client := func(key string) auth.Change {
		digest := enroll.Digest(strings.Repeat(key, 64))
		return auth.Change{Add: &enroll.Identity{Kind: enroll.Client, Name: "c", Key: digest}}
	}

	oldest := s.Revision // at which an authentication still holds
	for i, step := range []struct {
		change any
		ends   bool
	}{
		{&request{AuthUserAdd: &pb.AuthUserAddRequest{Name: "u"}}, true},
		{&request{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}}, false},
		{&request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "u", Role: "r"}}, false},
		{&request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "u", Role: "r"}}, false},
		{&request{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "u"}}, true},
		{&request{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: "u", Role: "r"}}, false},
		{client("1"), false},
		{&request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "client:c", Role: "r"}}, false},
		{client("2"), true},
		{auth.Change{SetRole: &enroll.Role{Name: "other"}}, false},
		{auth.Change{Revoke: "client:c"}, true},
		{auth.Change{Group: &enroll.GroupChange{Name: "g", Create: true}}, false},
		{&request{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "u"}}, true},
		{&request{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: "r"}}, false},
	} {
		var err error
		switch c := step.change.(type) {
		case *request:
			s, err = s.ApplyWithIdentities(c, 1)
		case auth.Change:
			s, err = s.ApplyChange(c.Encode(), "", 1, 1)
		}
		if err != nil {
			t.Fatalf("step %d: %v", i, err)
		}

		if step.ends {
			oldest = s.Revision
		}
		for revision := range s.Revision {
			if holds := s.Advance(revision) == s.Revision; holds != (revision >= oldest) {
				t.Errorf("step %d: revision %d holds at %d: %t", i, revision, s.Revision, holds)
			}
		}
	}
}
