package inspect

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestIdentitiesAndTokensWithoutRolesAreListed(t *testing.T) {
	slot.Parallel(t)
	root := &authpb.User{Name: []byte(auth.Root), Roles: []string{auth.Root}}
	s := auth.Restore(true, 1, []*authpb.User{root}, nil)
	digest := func(digit string) enroll.Digest { return enroll.Digest(strings.Repeat(digit, 64)) }
	token := func(id string, kind enroll.Kind, ttl time.Duration, r enroll.Rights) auth.Change {
		g := enroll.Grant{ID: id, Secret: digest("0"), Kind: kind, Uses: 1, Rights: r}
		return auth.Change{CreateToken: &auth.NewToken{Grant: g, TTL: ttl}}
	}
	web := enroll.Rights{Services: []string{"default/web"}}
	for _, c := range []auth.Change{
		{Add: &enroll.Identity{Kind: enroll.Agent, Name: "h1", Key: digest("1"), Rights: web}},
		{Add: &enroll.Identity{Kind: enroll.Member, Name: "m1", Key: digest("2")}},
		{Add: &enroll.Identity{Kind: enroll.Agent, Name: "revoked", Key: digest("3"), Rights: web}},
		{Revoke: "agent:revoked"},
		{Group: &enroll.GroupChange{Name: "fleet", Create: true, Grant: web}},
		token("a1", enroll.Member, time.Hour, enroll.Rights{}),
		token("a2", enroll.Agent, time.Hour, enroll.Rights{Group: "fleet"}),
		token("a3", enroll.Member, time.Second, enroll.Rights{}),
		token("a4", enroll.Member, time.Hour, enroll.Rights{}),
		{RevokeToken: "a4"},
	} {
		s = must.Get(s.ApplyChange(c.Encode(), auth.Root, 1, 1))
	}

	list := func(role string) string {
		var rows []string
		for _, h := range listHolders(s, role, int64(time.Minute)) {
			rows = append(rows, fmt.Sprintf("%s(%s)%v", h.Name, h.For, h.Services))
		}
		return strings.Join(rows, " ")
	}
	expect(t, "member:m1(member)[] fleet()[default/web] a1(member)[] "+
		"a2(agent)[default/web] agent:h1(agent)[default/web]", list(""))
	expect(t, "root()[]", list(auth.Root))
}
