package auth_test

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

const (
	day   = 24 * time.Hour
	start = int64(1_767_225_600) * int64(time.Second) // 2026-01-01
)

func key(name string) enroll.Digest { return enroll.Sum([]byte(name)) }

func trust(generation uint64) enroll.Trust {
	ca := []byte("ca")
	return enroll.Trust{Generation: generation, Current: enroll.Authority{Client: ca, Peer: ca}, Lineage: [][]byte{ca}, Lifetime: int64(day)}
}

func codeOf(err error) enroll.Code {
	if r, ok := errors.AsType[*enroll.Refusal](err); ok {
		return r.Code
	}
	return ""
}

func records(s *auth.State) string { return fmt.Sprintf("%s", s.EnrollmentRecords()) }

func redemption(g enroll.Grant, name, keyName string) auth.Change {
	return auth.Change{Redeem: &auth.Redemption{Token: g.ID, Secret: g.Secret, Kind: g.Kind, Name: name, Key: key(keyName)}}
}

// A cluster is a State that root changes. It has authentication enabled, and the role r, which may
// read the key k.
type cluster struct {
	*auth.State
	t      testing.TB
	now    int64
	tokens int
}

func newCluster(t testing.TB) *cluster {
	users := []*authpb.User{{Name: []byte(auth.Root), Roles: []string{auth.Root}}}
	roles := []*authpb.Role{{Name: []byte("r"), KeyPermission: []*authpb.Permission{{Key: []byte("k")}}}}
	return &cluster{State: auth.Restore(true, 5, users, roles), t: t, now: start}
}

func (c *cluster) try(change auth.Change) error {
	next, err := c.ApplyChange(change.Encode(), auth.Root, c.now, 1)
	if err == nil {
		c.State = next
	}
	return err
}

func (c *cluster) must(change auth.Change) {
	c.t.Helper()
	if err := c.try(change); err != nil {
		c.t.Fatal(err)
	}
}

// refuses checks the code of a refusal, and that its message contains the given text.
func (c *cluster) refuses(change auth.Change, code enroll.Code, text string) {
	c.t.Helper()
	if err := c.try(change); codeOf(err) != code || !strings.Contains(err.Error(), text) {
		c.t.Errorf("%s: got %q (%v), want %q with %q", change.Encode()[1:], codeOf(err), err, code, text)
	}
}

func (c *cluster) manage(r *pb.InternalRaftRequest) {
	c.t.Helper()
	next, err := c.Apply(r)
	if err != nil {
		c.t.Fatal(err)
	}
	c.State = next
}

// token creates a token that lasts for a year.
func (c *cluster) token(g enroll.Grant) enroll.Grant {
	c.t.Helper()
	c.tokens++
	g.ID, g.Secret, g.Uses = fmt.Sprintf("%012x", c.tokens), key(fmt.Sprint("secret", c.tokens)), max(g.Uses, 1)
	c.must(auth.Change{CreateToken: &auth.NewToken{Grant: g, TTL: 365 * day}})
	return g
}

func (c *cluster) access(user string) *auth.Access {
	c.t.Helper()
	a, err := c.Access(user, c.Revision)
	if err != nil {
		c.t.Fatal(err)
	}
	return a
}

func TestOnlyAClientThatLosesItsKeyRaisesTheRevision(t *testing.T) {
	for _, kind := range []enroll.Kind{enroll.Member, enroll.Agent, enroll.Link, enroll.Client} {
		c, user := newCluster(t), enroll.User(kind, "a")
		want := c.Revision
		c.must(auth.Change{SetTrust: &auth.TrustChange{Trust: trust(1)}})
		g := c.token(enroll.Grant{Kind: kind, Name: "a", Uses: 2})
		c.must(redemption(g, "a", "1"))
		c.must(auth.Change{Report: &auth.Report{User: user, Key: key("1"), Generation: 1}})
		if _, err := c.Access(auth.Root, want); err != nil {
			t.Errorf("enrolling %s rejects a write in flight: %v", user, err)
		}
		c.must(redemption(g, "a", "2"))
		c.must(auth.Change{Revoke: user})
		if kind == enroll.Client {
			want += 2
		}
		if c.Revision != want {
			t.Errorf("the revision is %d after replacing and revoking %s, want %d", c.Revision, user, want)
		}
	}
}

func TestEnrollmentKeepsOthersCachedAccessButNotTheRevokedOnes(t *testing.T) {
	c := newCluster(t)
	g := c.token(enroll.Grant{Kind: enroll.Link, Uses: 9, Roles: []string{"r"}})
	c.must(redemption(g, "a", "1"))
	cached, old := c.access("link:a"), c.State
	c.must(redemption(g, "b", "2"))
	if c.access("link:a") != cached || cached.Read([]byte("k"), nil) != nil {
		t.Error("the access of link:a was computed again, or lacks its role")
	}
	c.access("link:b")
	if _, err := old.Access("link:b", old.Revision); err == nil {
		t.Error("link:b has access in a state from before it enrolled")
	}
	c.must(auth.Change{Revoke: "link:a"})
	// A reader of an older view fills the shared cache again.
	if _, err := old.Access("link:a", old.Revision); err != nil {
		t.Error(err)
	}
	if _, err := c.Access("link:a", c.Revision); !errors.Is(err, auth.ErrPermissionDenied) {
		t.Errorf("the access of a revoked link: %v", err)
	}
}

func TestAnIdentityNeverBecomesAnotherUserOrKind(t *testing.T) {
	c := newCluster(t)
	g := c.token(enroll.Grant{Kind: enroll.Agent, Uses: 9})
	c.must(redemption(g, auth.Root, "1"))
	if c.Admits(auth.Root, key("1")) || c.CheckAdmin("agent:root") == nil || c.access("agent:root").All() || len(c.Users()) != 1 {
		t.Error("a host called root passes for the user root")
	}
	asMember := redemption(g, "m", "2")
	asMember.Redeem.Kind = enroll.Member
	c.refuses(asMember, enroll.TokenMismatch, "is for agents, not for members: create a token with 'muster ctl token create --for member'")

	c.manage(&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: "agent:taken"}})
	c.refuses(redemption(g, "taken", "3"), enroll.NameTaken, "'muster ctl user delete agent:taken'")
	for _, r := range []*pb.InternalRaftRequest{
		{AuthUserAdd: &pb.AuthUserAddRequest{Name: "agent:root"}},
		{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: "agent:root"}},
		{AuthUserChangePassword: &pb.AuthUserChangePasswordRequest{Name: "agent:root"}},
		{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: "agent:root", Role: auth.Root}},
		{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: "agent:root", Role: "r"}},
	} {
		if _, err := c.Apply(r); !errors.Is(err, auth.ErrIdentity) || !strings.Contains(err.Error(), "'muster ctl identity revoke agent:root'") {
			t.Errorf("%v: %v", r, err)
		}
	}
}

func TestARedemptionCanBeRepeatedWithTheSameKey(t *testing.T) {
	c := newCluster(t)
	g := c.token(enroll.Grant{Kind: enroll.Agent})
	c.must(redemption(g, "a", "1"))
	enrolled := c.State
	c.now += int64(370 * day)
	c.must(redemption(g, "a", "1"))
	if c.State != enrolled {
		t.Error("repeating the redemption changed the state")
	}
	c.refuses(redemption(g, "a", "2"), enroll.TokenSpent, "is spent (used 1 of 1 times): create a token with 'muster ctl token create --for agent'")
	g.Secret = key("guess")
	c.refuses(redemption(g, "a", "1"), enroll.TokenUnknown, "")
}

func TestUnusableTokensAreRefusedWithTheReason(t *testing.T) {
	c := newCluster(t)
	g, revoked := c.token(enroll.Grant{Kind: enroll.Agent, Name: "a"}), c.token(enroll.Grant{Kind: enroll.Link})
	c.must(auth.Change{RevokeToken: revoked.ID})
	c.refuses(redemption(revoked, "a", "1"), enroll.TokenRevoked,
		"was revoked at 2026-01-01T00:00:00Z: create a token with 'muster ctl token create --for link --dc DC'")
	c.refuses(redemption(g, "b", "1"), enroll.TokenMismatch, "is for the name a, not for b")

	wrongSecret, wrongID := redemption(revoked, "a", "1"), redemption(revoked, "a", "1")
	wrongSecret.Redeem.Secret, wrongID.Redeem.Token = g.Secret, "ff"
	if a, b := c.try(wrongSecret), c.try(wrongID); codeOf(a) != enroll.TokenUnknown || a.Error() != b.Error() {
		t.Errorf("a wrong secret gives %q, and a wrong ID gives %q", a, b)
	}
	c.now += int64(365 * day)
	c.refuses(redemption(g, "a", "1"), enroll.TokenExpired, "expired at 2027-01-01T00:00:00Z: create a token with 'muster ctl token create --for agent --name a --no-roles'")
	c.manage(&pb.InternalRaftRequest{AuthDisable: &pb.AuthDisableRequest{}})
	c.refuses(redemption(g, "a", "1"), enroll.Malformed, "'muster ctl auth enable'")
	c.must(auth.Change{RevokeToken: g.ID})
	if c.Grant(g.ID).Revoked == 0 {
		t.Error("a token cannot be revoked while authentication is disabled")
	}
}

const takeName = "'muster ctl token create --for agent --name a"

func TestTakingANameNeedsATokenMadeForIt(t *testing.T) {
	c := newCluster(t)
	fleet := c.token(enroll.Grant{Kind: enroll.Agent, Uses: 9})
	first, second := c.token(enroll.Grant{Kind: enroll.Agent, Name: "a", Uses: 9}), c.token(enroll.Grant{Kind: enroll.Agent, Name: "a", Uses: 9})
	c.must(redemption(fleet, "b", "0"))
	c.must(redemption(fleet, "a", "1"))
	c.refuses(redemption(fleet, "a", "2"), enroll.NameTaken, takeName)
	c.must(redemption(second, "a", "2"))
	if c.Admits("agent:a", key("1")) || !c.Admits("agent:a", key("2")) || c.Identity("agent:a").Number != 2 {
		t.Errorf("after the replacement: %+v", c.Identity("agent:a"))
	}
	// The replaced machine may have had any token from before.
	c.refuses(redemption(first, "a", "3"), enroll.NameTaken, takeName)
	c.refuses(redemption(second, "a", "1"), enroll.IdentityRevoked, takeName)
	c.must(redemption(second, "a", "3")) // the machine is reinstalled
}

func TestARevokedHostCannotReturnWithTheTokenOnItsDisk(t *testing.T) {
	for _, name := range []string{"", "a"} {
		c := newCluster(t)
		onDisk := c.token(enroll.Grant{Kind: enroll.Agent, Name: name, Uses: 9})
		c.must(redemption(onDisk, "a", "1"))
		c.now -= int64(time.Hour) // the order of events counts, not the leader's clock
		c.must(auth.Change{Revoke: "agent:a"})
		c.refuses(redemption(onDisk, "a", "1"), enroll.IdentityRevoked, "agent:a was revoked at 2025-12-31T23:00:00Z")

		c.now += int64(300 * day)
		fresh := c.token(enroll.Grant{Kind: enroll.Agent, Name: "a"}) // prunes
		c.refuses(redemption(onDisk, "a", "2"), enroll.NameTaken, takeName)
		c.refuses(redemption(fresh, "a", "1"), enroll.IdentityRevoked, takeName)
		c.must(redemption(fresh, "a", "2"))
		c.refuses(redemption(onDisk, "a", "3"), enroll.NameTaken, takeName)
	}
}

func TestARevokedNameNeedsATokenMadeForIt(t *testing.T) {
	c := newCluster(t)
	for _, kind := range []enroll.Kind{enroll.Agent, enroll.Member} {
		c.must(redemption(c.token(enroll.Grant{Kind: kind}), "a", "1"))
		c.must(auth.Change{Revoke: enroll.User(kind, "a")})
	}
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Member}), "a", "2"))
	fleet := c.token(enroll.Grant{Kind: enroll.Agent, Uses: 9})
	c.now += int64(100 * day)
	c.token(enroll.Grant{Kind: enroll.Link}) // prunes
	c.refuses(redemption(fleet, "a", "2"), enroll.NameTaken, takeName+"'")
	c.must(redemption(fleet, "b", "3"))

	reset := trust(1)
	reset.Replaced = []enroll.Digest{key("ca")}
	c.must(auth.Change{SetTrust: &auth.TrustChange{Trust: reset, Reset: true}})
	fleet = c.token(enroll.Grant{Kind: enroll.Agent, Uses: 9})
	c.must(redemption(fleet, "b", "4"))
	c.must(auth.Change{Revoke: "agent:b"})
	c.refuses(redemption(c.token(enroll.Grant{Kind: enroll.Agent}), "b", "5"), enroll.NameTaken, "not made for that name")
}

func TestTheNewerTokenSetsTheRights(t *testing.T) {
	c := newCluster(t)
	named := func(roles ...string) enroll.Grant {
		return c.token(enroll.Grant{Kind: enroll.Client, Name: "a", Roles: roles})
	}
	c.must(redemption(named("r"), "a", "1"))
	unused, wide, narrow := named(auth.Root), named(auth.Root), named("r")
	c.must(redemption(wide, "a", "1"))
	c.must(redemption(narrow, "a", "1"))
	c.refuses(redemption(unused, "a", "1"), enroll.NameTaken, "--name a'")
	if roles := c.Identity("client:a").Roles; !slices.Equal(roles, []string{"r"}) {
		t.Errorf("the roles are %q", roles)
	}
}

func TestAnOlderTokenCannotTakeTheName(t *testing.T) {
	c := newCluster(t)
	wide := c.token(enroll.Grant{Kind: enroll.Client, Name: "a", Roles: []string{auth.Root}})
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Client, Name: "a"}), "a", "1"))
	c.refuses(redemption(wide, "a", "2"), enroll.NameTaken, "--name a'")
}

func TestTheRemedyOmitsTheRightsOfARevokedToken(t *testing.T) {
	c := newCluster(t)
	wide := c.token(enroll.Grant{Kind: enroll.Client, Name: "a", Roles: []string{auth.Root}})
	c.must(auth.Change{RevokeToken: wide.ID})
	c.refuses(redemption(wide, "a", "1"), enroll.TokenRevoked, "--name a --role ROLE'")
}

func TestTheRemedyRepeatsTheRightsOfANamedToken(t *testing.T) {
	for want, g := range map[string]enroll.Grant{
		`--name a --services default/web --no-roles'`: {Kind: enroll.Agent, Rights: enroll.Rights{Services: []string{"default/web"}}},
		"--name a --services 'a/*,b/c' --role r`": {
			Kind: enroll.Agent, Rights: enroll.Rights{Services: []string{"a/*", "b/c"}, Roles: []string{"r"}},
		},
		`--for client --name a --role r,root'`: {
			Kind: enroll.Client, Rights: enroll.Rights{Roles: []string{"r", auth.Root}},
		},
		`--for link --name a --role r'`: {Kind: enroll.Link, Rights: enroll.Rights{Roles: []string{"r"}}},
		`--for member --name a'`:        {Kind: enroll.Member},
	} {
		c := newCluster(t)
		g.Name = "a"
		g = c.token(g)
		c.now += int64(365 * day)
		c.refuses(redemption(g, "a", "1"), enroll.TokenExpired, want)
	}
}

func TestOldRecordsArePrunedButNumbersAreNotReused(t *testing.T) {
	c := newCluster(t)
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Agent, Uses: 2}), "a", "1"))
	c.must(auth.Change{Revoke: "agent:a"})
	c.now += int64(395 * day)
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Agent}), "b", "2"))
	if len(c.Grants()) != 1 || len(c.Identities()) != 1 || c.Identity("agent:b").Number != 2 {
		t.Error(records(c.State))
	}
}

func TestALaterRoleOfTheSameNameIsNotInherited(t *testing.T) {
	c := newCluster(t)
	g := c.token(enroll.Grant{Kind: enroll.Client, Uses: 2, Roles: []string{"r"}})
	c.must(redemption(g, "a", "1"))
	c.manage(&pb.InternalRaftRequest{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: "r"}})
	c.manage(&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}})
	c.must(redemption(g, "b", "2"))
	if roles := slices.Concat(c.User("client:a").Roles, c.User("client:b").Roles); len(roles) > 0 {
		t.Errorf("the clients have the roles %q", roles)
	}
}

func TestMalformedChangesAreRefused(t *testing.T) {
	c := newCluster(t)
	for _, body := range []string{
		"", "\x01", "\x01null", "\x01{}", "\x01[]", "\x01" + `{"revoke":1}`, "\x01" + `{"revoke":"agent:a"} `, "\x01" + `{"revoke":"agent:a","new":1}`,
		"\x01" + `{"revoke":"agent:a","revoke_token":"ab"}`, "\x01" + `{"add":{}}`, "\x01" + `{"redeem":{}}`, "\x01" + `{"set_trust":{}}`, "\x01" + `{"create_token":{}}`,
	} {
		if _, err := c.ApplyChange([]byte(body), auth.Root, start, 1); codeOf(err) != enroll.Malformed {
			t.Errorf("%q: %v", body, err)
		}
	}
	var many []string
	for i := range 257 {
		many = append(many, fmt.Sprint("a/s", i))
	}
	c.refuses(auth.Change{Add: &enroll.Identity{Kind: enroll.Agent, Name: "a", Key: key("1"), Services: many}},
		enroll.Malformed, "257 services are too many")
	c.refuses(auth.Change{Add: &enroll.Identity{Kind: enroll.Client, Name: "a", Key: key("1"), Roles: many}},
		enroll.Malformed, "257 roles are too many")
}

// fillFields calls changed after it sets each field of v, at any depth, to a value other than zero.
func fillFields(v reflect.Value, path string, changed func(path string)) {
	switch v.Kind() {
	case reflect.Struct:
		for i := range v.NumField() {
			fillFields(v.Field(i), path+"."+v.Type().Field(i).Name, changed)
		}
		return
	case reflect.Pointer:
		v.Set(reflect.New(v.Type().Elem()))
		fillFields(v.Elem(), path, changed)
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		changed(path)
	case reflect.Bool:
		v.SetBool(true)
		changed(path)
	case reflect.String:
		v.SetString("x")
		changed(path)
	default:
		v.Set(reflect.ValueOf(1).Convert(v.Type()))
		changed(path)
	}
}

func TestEveryFieldIsPartOfTheSum(t *testing.T) {
	for _, record := range []any{new(enroll.Identity), new(enroll.Grant), new(enroll.Trust)} {
		last := auth.DigestOf(record)
		fillFields(reflect.ValueOf(record).Elem(), fmt.Sprintf("%T", record), func(path string) {
			if next := auth.DigestOf(record); next == last {
				t.Errorf("the digest ignores %s", path)
			} else {
				last = next
			}
		})
	}
}

func TestTheTablesAreBounded(t *testing.T) {
	t.Parallel()
	c := newCluster(t)
	c.State = c.Filled(auth.MaxIdentities, 0, auth.MaxIdentities)
	old := c.token(enroll.Grant{Kind: enroll.Agent})
	c.refuses(redemption(old, "new", "1"), enroll.LimitReached, "100000 identities")
	c.must(auth.Change{Revoke: "agent:h000001"})
	c.refuses(redemption(old, "new", "1"), enroll.LimitReached, "older tokens")
	c.must(auth.Change{RevokeToken: old.ID})
	c.must(redemption(c.token(enroll.Grant{Kind: enroll.Agent}), "new", "1"))

	c.State = c.Filled(1, 0, auth.MaxIdentityNumber)
	g := c.token(enroll.Grant{Kind: enroll.Agent, Name: "h000000"})
	c.refuses(auth.Change{Add: &enroll.Identity{Kind: enroll.Link, Name: "new", Key: key("1")}}, enroll.LimitReached, "reuse a name")
	c.must(redemption(g, "h000000", "1"))

	c.State = c.Filled(0, auth.MaxTokens, 0)
	c.refuses(auth.Change{CreateToken: &auth.NewToken{Grant: g, TTL: day}}, enroll.LimitReached, "100000 usable tokens")
	c.must(auth.Change{RevokeToken: c.Grants()[0].ID})
	c.token(g)
}

func BenchmarkRedeem(b *testing.B) {
	for _, n := range []int{100, 10_000, auth.MaxIdentities - 1} {
		b.Run(fmt.Sprint("identities=", n), func(b *testing.B) {
			c := newCluster(b)
			c.State = c.Filled(n, 0, uint32(n))
			change := redemption(c.token(enroll.Grant{Kind: enroll.Agent}), "new", "1")
			body := change.Encode()
			b.ReportAllocs()
			for b.Loop() {
				if _, err := c.ApplyChange(body, "", start, 1); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func TestOnlyNewHostsAndTokensLeaveTheStandingUnchanged(t *testing.T) {
	c := newCluster(t)
	c.must(auth.Change{SetTrust: &auth.TrustChange{Trust: trust(1)}})
	seen := []auth.Standing{c.Standing()}
	g := c.token(enroll.Grant{Kind: enroll.Agent, Name: "a", Uses: 2})
	c.must(redemption(g, "a", "1"))
	if c.Standing() != seen[0] {
		t.Error("a new host changes the standing")
	}
	for i, change := range []func(){
		func() { c.must(redemption(g, "a", "2")) },
		func() { c.must(auth.Change{Revoke: "agent:a"}) },
		func() { c.manage(&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "new"}}) },
		func() { c.manage(&pb.InternalRaftRequest{AuthDisable: &pb.AuthDisableRequest{}}) },
	} {
		change()
		if slices.Contains(seen, c.Standing()) {
			t.Errorf("change %d leaves an earlier standing", i)
		}
		seen = append(seen, c.Standing())
	}
}
