package issuer

import (
	"crypto"
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var rootRights = enroll.Rights{Roles: []string{auth.Root}}

// withoutPolls returns a member that does no background work.
func withoutPolls(t *testing.T) *member {
	m := newCluster(t, 1).members[0]
	m.idle = true
	m.restart()
	check(t, m.node.WaitReady(soon(t)))
	return m
}

func (m *member) addAdministrator(name string) {
	_, err := m.AddClient(soon(m.c.t), name, rootRights.Roles, must.Get(newKey()).Public())
	check(m.c.t, err)
}

func (m *member) tokenBy(user string, r enroll.TokenRequest) enroll.Token {
	r.TTL = time.Hour
	ctx := access.With(soon(m.c.t), access.Caller{User: user})
	return must.Get(enroll.ParseToken(must.Get(m.createToken(ctx, m.node.View(), r)).Token))
}

func (m *member) hasRevoked(token enroll.Token) bool {
	return m.node.View().Auth.Grant(token.ID).Revoked != 0
}

// orphan returns a root token whose creator was revoked by a member that failed right afterwards,
// or that runs an earlier release.
func (m *member) orphan(creator string) enroll.Token {
	m.addAdministrator(creator)
	user := enroll.User(enroll.Client, creator)
	token := m.tokenBy(user, enroll.TokenRequest{Kind: enroll.Client, Uses: 1, Rights: rootRights})
	check(m.c.t, m.propose(soon(m.c.t), asRoot, &auth.Change{Revoke: user}))
	return token
}

func TestRevokingAClientEndsItsTokensForRootMembersBackupsAndOneClient(t *testing.T) {
	slot.Parallel(t)
	m := withoutPolls(t)
	m.addAdministrator("anne")
	m.addAdministrator("bob")
	check(t, m.propose(soon(t), asRoot, &auth.Change{SetRole: &enroll.Role{Name: auth.BackupRole}}))
	backups := enroll.Rights{Roles: []string{auth.BackupRole}}
	cases := []struct {
		enroll.TokenRequest
		ends bool
	}{
		{enroll.TokenRequest{Kind: enroll.Client, Uses: 5, Rights: rootRights}, true},
		{enroll.TokenRequest{Kind: enroll.Member, Uses: 2}, true},
		{enroll.TokenRequest{Kind: enroll.Client, Uses: 2, Rights: backups}, true},
		{enroll.TokenRequest{Kind: enroll.Client, Uses: 1}, true},
		{enroll.TokenRequest{Kind: enroll.Client, Uses: 3, Name: "shop"}, true},
		{enroll.TokenRequest{Kind: enroll.Client, Uses: 5}, false},
		{enroll.TokenRequest{Kind: enroll.Agent, Uses: 100}, false},
		{enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, Name: "h1"}, false},
		{enroll.TokenRequest{Kind: enroll.Link, Uses: 1}, false},
	}
	var annes, bobs []enroll.Token
	for _, c := range cases {
		annes = append(annes, m.tokenBy("client:anne", c.TokenRequest))
		bobs = append(bobs, m.tokenBy("client:bob", c.TokenRequest))
	}
	spent, key := m.tokenBy("client:anne", cases[3].TokenRequest), must.Get(newKey())
	m.send(key, redeeming(spent, "carl"))

	admin(m, enrolladmin.IdentityRevoke, "client:anne")
	for n, c := range cases {
		if m.hasRevoked(annes[n]) != c.ends || m.hasRevoked(bobs[n]) {
			t.Errorf("%+v: revoked anne's: %t, bob's: %t", c, m.hasRevoked(annes[n]), m.hasRevoked(bobs[n]))
		}
	}
	if r := m.send(key, enroll.Request{Kind: enroll.Client, Name: "carl"}); r.Refusal != nil || m.hasRevoked(spent) {
		t.Errorf("the client that had enrolled with anne's token: %v", r.Refusal)
	}

	// The tokens of a successor are its own.
	m.addAdministrator("anne")
	if r := m.send(key, redeeming(m.tokenBy("client:anne", cases[0].TokenRequest), "dave")); r.Refusal != nil {
		t.Error(r.Refusal)
	}
}

func TestAnOrphanedTokenIsNeitherRedeemedNorInherited(t *testing.T) {
	slot.Parallel(t)
	m := withoutPolls(t)
	if code := codeIn(m.send(must.Get(newKey()), redeeming(m.orphan("anne"), "again"))); code != enroll.TokenRevoked {
		t.Errorf("redeeming: got %q", code)
	}
	for creator, reuse := range map[string]func(){
		"enrolled": func() { m.send(must.Get(newKey()), redeeming(m.token(enroll.Client, "enrolled", 1), "enrolled")) },
		"added":    func() { m.addAdministrator("added") },
		"user":     func() { check(t, m.BeforeNewUser(soon(t))) },
	} {
		token := m.orphan(creator)
		reuse()
		if !m.hasRevoked(token) {
			t.Errorf("%s: the token has passed to the name's next holder", creator)
		}
	}
}

func TestATokenEndsOnceAnotherKeyEnrollsAsItsCreator(t *testing.T) {
	slot.Parallel(t)
	m := withoutPolls(t)
	forName := func(name string, uses int) enroll.TokenRequest {
		return enroll.TokenRequest{Kind: enroll.Client, Name: name, Uses: uses, Rights: rootRights}
	}
	enrollAs := func(key crypto.Signer, token enroll.Token, name string) {
		if r := m.send(key, redeeming(token, name)); r.Refusal != nil {
			t.Fatalf("%s: %v", name, r.Refusal)
		}
	}
	replace := func(name string) { enrollAs(must.Get(newKey()), m.tokenBy(auth.Root, forName(name, 1)), name) }
	var key crypto.Signer
	for name, c := range map[string]struct {
		later func(name string)
		ends  bool
	}{
		"replaced": {replace, true},
		"returned": {func(name string) { // through a member that ends no tokens
			token := enroll.Grant{ID: "abcd", Secret: enroll.Sum(nil), Kind: enroll.Client, Name: name, Uses: 1}
			for _, c := range []*auth.Change{
				{Revoke: enroll.User(enroll.Client, name)},
				{CreateToken: &auth.NewToken{Grant: token, TTL: time.Hour}},
				{Redeem: &auth.Redemption{
					Token: token.ID, Secret: token.Secret, Kind: enroll.Client, Name: name, Key: enroll.Sum(nil),
				}},
			} {
				check(t, m.propose(soon(t), asRoot, c))
			}
		}, true},
		"renewed":   {func(name string) { m.send(key, enroll.Request{Kind: enroll.Client, Name: name}) }, false},
		"same-key":  {func(name string) { enrollAs(key, m.tokenBy(auth.Root, forName(name, 1)), name) }, false},
		"rewritten": {m.addAdministrator, false},
	} {
		key = must.Get(newKey())
		enrollAs(key, m.tokenBy(auth.Root, forName(name, 1)), name)
		token := m.tokenBy("client:"+name, forName("", 1))
		c.later(name)
		check(t, m.revokeOrphans(soon(t), ""))
		if m.hasRevoked(token) != c.ends {
			t.Errorf("%s: revoked = %t, want %t", name, !c.ends, c.ends)
		}
	}

	// A client replaces itself twice with its own token, and then creates another.
	own := m.tokenBy("client:replaced", forName("replaced", 2))
	enrollAs(must.Get(newKey()), own, "replaced")
	enrollAs(must.Get(newKey()), own, "replaced")
	enrollAs(must.Get(newKey()), m.tokenBy("client:replaced", forName("", 1)), "colleague")
}

func TestEveryMemberRevokesOrphanedTokensByItself(t *testing.T) {
	slot.Parallel(t)
	m := newCluster(t, 1).members[0]
	token := m.orphan("anne")
	eventually(t, func() error {
		if !m.hasRevoked(token) {
			return errors.New("the token is in effect")
		}
		return nil
	})
}

func TestRemovingAMemberEndsTheTokensOfItsAdministrator(t *testing.T) {
	slot.Parallel(t)
	m := withoutPolls(t)
	m.send(must.Get(newKey()), redeeming(m.token(enroll.Member, "m9", 1), "m9"))
	m.addAdministrator(enroll.AdminOf("m9"))
	token := m.tokenBy("client:admin-on-m9", enroll.TokenRequest{Kind: enroll.Member, Uses: 1})
	admin(m, enrolladmin.IdentityRevoke, "member:m9")
	if !m.hasRevoked(token) {
		t.Error("the token is in effect")
	}
}

func TestTheTokenOfARemovedMembersAdministratorIsRefusedBeforeTheNextPoll(t *testing.T) {
	slot.Parallel(t)
	m, key := withoutPolls(t), must.Get(newKey())
	m.send(key, redeeming(m.token(enroll.Member, "m9", 1), "m9"))
	m.addAdministrator(enroll.AdminOf("m9"))
	token := m.tokenBy("client:admin-on-m9", enroll.TokenRequest{Kind: enroll.Client, Uses: 1, Rights: rootRights})
	// A member that has reported and is not in the cluster was removed.
	id := m.node.View().Auth.Identity("member:m9")
	report := &auth.Report{User: id.User(), Key: id.Key, Generation: 1, NotAfter: 1}
	check(t, m.propose(soon(t), self, &auth.Change{Report: report}))

	if r := m.send(must.Get(newKey()), redeeming(token, "shop")); r.Refusal == nil || !m.hasRevoked(token) {
		t.Errorf("the token is in effect; the refusal is %v", r.Refusal)
	}
}
