package issuer

import (
	"crypto/x509"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/core/issuer/keyring"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// shiftClock puts m's clock ahead by d, and waits until the other members have outvoted it.
func (m *member) shiftClock(d time.Duration) {
	m.ahead.Store(int64(d))
	eventually(m.c.t, func() error {
		if got := m.node.ClockSkew(); (got - d).Abs() > 5*time.Second {
			return fmt.Errorf("the skew is %v, want %v", got, d)
		}
		return nil
	})
}

func TestTokensExpireByTheMajorityOfTheClocks(t *testing.T) {
	slot.Parallel(t)
	const year = 365 * 24 * time.Hour
	c := newCluster(t, 3)
	leader := c.members[0]
	for _, m := range c.members {
		if m.isLeader() {
			leader = m
		}
	}

	valid := leader.token(enroll.Agent, "", 2)
	request := enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, TTL: time.Millisecond}
	expired := must.Get(enroll.ParseToken(admin(leader, enrolladmin.TokenCreate, request).Token))
	for _, m := range c.members {
		m.ahead.Store(int64(time.Minute))
	}

	for name, skew := range map[string]time.Duration{"fast": year, "slow": -year} {
		leader.ahead.Store(int64(skew))
		eventually(t, func() error {
			if got := leader.node.ClockSkew(); (got - skew + time.Minute).Abs() > 5*time.Second {
				return fmt.Errorf("the skew is %v", got)
			}
			return nil
		})

		created := leader.token(enroll.Agent, "", 1) // also prunes the old tokens
		left := time.Until(time.Unix(0, leader.node.View().Auth.Grant(created.ID).Expires))
		if left.Round(time.Hour) != time.Hour {
			t.Errorf("%s leader: a token for an hour lasts %v", name, left)
		}
		if r := leader.send(must.Get(newKey()), redeeming(valid, name)); r.Refusal != nil {
			t.Errorf("%s leader: a valid token is refused: %v", name, r.Refusal)
		}
		if r := leader.send(must.Get(newKey()), redeeming(expired, "late")); codeIn(r) != enroll.TokenExpired {
			t.Errorf("%s leader: an expired token got %v", name, r.Refusal)
		}
	}
}

func TestCertificatesAreDatedByTheMajorityOfTheClocks(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	m := c.members[0]
	h := m.enrollHost("h")
	lifetime := time.Duration(m.node.View().Auth.Trust().Lifetime)

	// The shift does not reach the certificates' clock, so the dates show the bare correction.
	want := func(what string, date time.Time, from time.Duration) {
		t.Helper()
		if got := time.Until(date).Round(time.Hour); got != from {
			t.Errorf("%s in %v, want %v", what, got, from)
		}
	}

	m.shiftClock(-8 * time.Hour)
	cert := must.Get(x509.ParseCertificate(must.Get(h.Renew(soon(t))).Certificate))
	want("a slow member's certificate starts", cert.NotBefore, -time.Hour)
	want("a slow member's certificate ends", cert.NotAfter, lifetime+8*time.Hour)

	m.shiftClock(8 * time.Hour)
	cert = must.Get(x509.ParseCertificate(must.Get(h.Renew(soon(t))).Certificate))
	want("a fast member's certificate starts", cert.NotBefore, -9*time.Hour)
	want("a fast member's certificate ends", cert.NotAfter, lifetime-8*time.Hour)

	must.Get(m.refreshCertificates())
	_, files := keyring.MemberFiles(m.keyDir())
	want("a fast member's own certificate starts", must.Get(pki.Open(files)).Leaf().NotBefore, -9*time.Hour)

	ca := must.Get(x509.ParseCertificate(c.advanceTo(enroll.Trusting).Trust.Other.Client))
	want("a fast member's CA starts", ca.NotBefore, -8*time.Hour)
}

func TestASlowMemberThatKnowsOnlyAQuorumsClocksRefusesAnExpiredToken(t *testing.T) {
	slot.Parallel(t)
	c := newCluster(t, 3)
	slow, right := c.members[0], c.members[1]
	request := enroll.TokenRequest{Kind: enroll.Agent, Uses: 1, TTL: time.Millisecond}
	expired := must.Get(enroll.ParseToken(admin(right, enrolladmin.TokenCreate, request).Token))
	valid := right.token(enroll.Agent, "", 1)

	c.members[2].stop()
	right.ahead.Store(int64(time.Minute))
	slow.ahead.Store(int64(-time.Hour))
	slow.restart()
	eventually(t, func() error {
		if _, known := slow.node.LatestTime(); known && slow.isLeader() {
			return nil
		}
		transferred := right.node.TransferLeader(soon(t), slow.node.ID())
		return errors.Join(errors.New("the slow member does not lead"), transferred)
	})

	if r := slow.send(must.Get(newKey()), redeeming(expired, "late")); codeIn(r) != enroll.TokenExpired {
		t.Errorf("an expired token got %v", r.Refusal)
	}
	if r := slow.send(must.Get(newKey()), redeeming(valid, "punctual")); r.Refusal != nil {
		t.Errorf("a valid token is refused: %v", r.Refusal)
	}
}
