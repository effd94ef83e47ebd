package issuer

import (
	"testing"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestResetReplacesTheCAsAndRevokesEverything(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 2)
	m, m2 := c.members[0], c.members[1]
	h, unspent := m.enrollHost("h"), m.token(enroll.Agent, "", 1)
	oldKeys, oldMember := admin(m, enrolladmin.TrustExport, enroll.Empty{}), m.node.View().Auth.Identity("member:m2")
	m.stop()
	m2.stop()

	keys := must.Get(keyring.NewReplacement(m.keyDir(), &oldKeys.Trust))
	if kept := must.Get(keyring.Reset(m.keyDir(), keys)); kept == "" {
		t.Error("the old keys were not kept")
	}
	must.Get(keyring.Install(m2.keyDir(), keys))
	if isRelated(must.Get(keyring.Open(m.keyDir())), m.node.View()) {
		t.Error("the new keys would serve the old identities until the reset is replicated")
	}
	c.start()
	check(t, m.Bootstrap(soon(t)))
	s, pin := c.settle(), keyring.Pin(keys.Trust.Current.Client)
	state := m.node.View().Auth
	if keyring.Pin(s.Trust.Current.Client) != pin || len(s.Exposed) > 0 || s.LaggingTotal > 0 || state.User("root") == nil {
		t.Fatalf("after the reset: %+v", s)
	}
	if state.Admits(oldMember.User(), oldMember.Key) || state.Grant(unspent.ID) != nil {
		t.Error("a member's old key or an old token is still valid")
	}
	// Renewal needs only the key, so even a host that accepts the new CA must be refused.
	h.Addresses, h.Pins = []string{m.address}, []enroll.Digest{pin}
	if _, err := h.Renew(soon(t)); refusalCode(err) != enroll.IdentityRevoked {
		t.Errorf("renewing an old identity: %v", err)
	}
	must.Get(exchange.Enroll(soon(t), m.token(enroll.Agent, "", 1), must.Get(newKey()), "h", nil))

	// A later rotation is no reset, and the old keys never come back.
	s = c.advanceTo(enroll.Steady)
	if m.node.View().Auth.Identity("agent:h").Revoked != 0 {
		t.Error("the rotation revoked the host")
	}
	if keyring.Compare(&s.Trust, &oldKeys.Trust) != keyring.Later || keyring.Compare(&oldKeys.Trust, &s.Trust) != keyring.NotLater {
		t.Error("the rotated CAs are not later than those from before the reset")
	}
	foreign := must.Get(keyring.Create(t.TempDir())).Trust()
	if keyring.Compare(&s.Trust, &foreign) != keyring.Unrelated {
		t.Error("the new CAs would replace those of another cluster")
	}
}
