package auth_test

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestTheAdviceForAnUnknownIdentityAsksForItsRights(t *testing.T) {
	for user, want := range map[string]string{
		"agent:h1":   "--for agent --name h1 --group GROUP'",
		"link:l1":    "--for link --name l1 --dc DC'",
		"client:ann": "--for client --name ann --role ROLE'",
		"member:m1":  "--for member --name m1'",
	} {
		if got := auth.New().Refuse(user, "key").Message; !strings.Contains(got, want) {
			t.Errorf("got %q, want %s", got, want)
		}
	}
}

func TestTheReplacementOfATokenHasNoWiderRights(t *testing.T) {
	c := newCluster(t)
	web := enroll.Grant{Kind: enroll.Agent, Services: []string{"default/web"}}
	const repeats, asks = "create --for agent --services default/web'", "create --for agent --group GROUP'"

	spent, expired, revoked := c.token(web), c.token(web), c.token(web)
	c.must(redemption(spent, "a", "1"))
	c.refuses(redemption(spent, "b", "2"), enroll.TokenSpent, repeats)

	// Its rights may be the reason why a token was revoked.
	c.must(auth.Change{RevokeToken: revoked.ID})
	c.refuses(redemption(revoked, "b", "2"), enroll.TokenRevoked, asks)

	unknown := redemption(expired, "b", "2")
	unknown.Redeem.Token = "ff"
	c.refuses(unknown, enroll.TokenUnknown, asks)

	c.now += int64(365 * day)
	c.refuses(redemption(expired, "b", "2"), enroll.TokenExpired, repeats)
}
