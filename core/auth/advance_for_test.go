package auth_test

import (
	"maps"
	"slices"
	"strconv"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestAnAuthenticationEndsOnlyWithItsOwnCredentials(t *testing.T) {
	type request = pb.InternalRaftRequest
	add := func(kind enroll.Kind, name, key, group string) auth.Change {
		return auth.Change{Add: &enroll.Identity{
			Kind: kind, Name: name, Key: enroll.Sum([]byte(key)), Group: group,
		}}
	}
	s, local := auth.New(), enroll.LocalUser("h")
	oldest := map[string]uint64{"u": 1, "root": 1, "client:c": 1, "client:d": 1, "agent:h": 1, local: 1}
	oldest[local+":www"] = 1
	for i, step := range []struct {
		change any
		ends   []string
	}{
		{&request{AuthUserAdd: &pb.AuthUserAddRequest{Name: "u"}}, []string{"u"}},
		{&request{AuthUserAdd: &pb.AuthUserAddRequest{Name: "root"}}, []string{"root"}},
		{&request{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "root", Role: "root"}}, nil},
		{add(enroll.Client, "c", "1", ""), nil},
		{add(enroll.Client, "d", "2", ""), nil},
		{add(enroll.Client, "c", "3", ""), []string{"client:c"}},
		{&request{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "u"}}, []string{"u"}},
		{auth.Change{Group: &enroll.GroupChange{Name: "g", Create: true}}, nil},
		{auth.Change{Revoke: "client:d"}, []string{"client:d"}},
		{add(enroll.Client, "d", "4", ""), nil},
		{add(enroll.Agent, "h", "5", ""), nil},
		{add(enroll.Agent, "h", "6", "g"), []string{"agent:h", local, local + ":www"}},
		{&request{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "u"}}, []string{"u"}},
		{&request{AuthEnable: &pb.AuthEnableRequest{}}, slices.Collect(maps.Keys(oldest))},
		{&request{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}}, nil},
		{auth.Change{Revoke: "client:c"}, []string{"client:c"}},
	} {
		var err error
		switch c := step.change.(type) {
		case *request:
			s, err = s.ApplyWithIdentities(c, 1)
		case auth.Change:
			s, err = s.ApplyChange(c.Encode(), auth.Root, 1, 1)
		}
		if err != nil {
			t.Fatalf("step %d: %v", i, err)
		}

		for _, user := range step.ends {
			oldest[user] = s.Revision
		}
		for user, from := range oldest {
			for revision := range s.Revision {
				if holds := s.AdvanceFor(user, revision) == s.Revision; holds != (revision >= from) {
					t.Errorf("step %d: %s's revision %d holds at %d: %t", i, user, revision, s.Revision, holds)
				}
			}
		}
	}
}

func TestAnAuthenticationBeforeTheRememberedChangesDoesNotHold(t *testing.T) {
	s := auth.New()
	for i := range 1025 {
		var err error
		s, err = s.Apply(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: strconv.Itoa(i)}})
		if err != nil {
			t.Fatal(err)
		}
	}
	if forgotten, remembered := s.AdvanceFor("0", 1), s.AdvanceFor("0", 2); forgotten != 1 || remembered != s.Revision {
		t.Errorf("got the revisions %d and %d, want 1 and %d", forgotten, remembered, s.Revision)
	}
}
