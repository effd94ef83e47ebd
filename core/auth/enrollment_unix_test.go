package auth_test

import (
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestAGroupsUnixUsersAreLimited(t *testing.T) {
	c := newCluster(t)
	for _, test := range []struct {
		users, nameLength int
		want              enroll.Code
	}{{256, 0, ""}, {257, 0, enroll.LimitReached}, {256, 250, enroll.LimitReached}} {
		change := enroll.GroupChange{Name: "g", Create: true}
		for i := range test.users {
			name := strings.Repeat("u", test.nameLength) + strconv.Itoa(i)
			change.Grant.UnixUsers = append(change.Grant.UnixUsers,
				enroll.UnixUser{Name: name, Services: []string{"default/web"}})
		}
		_, err := c.ApplyChange((&auth.Change{Group: &change}).Encode(), auth.Root, start, 1)
		if codeOf(err) != test.want {
			t.Errorf("%+v: got %v", test, err)
		}
	}
}
