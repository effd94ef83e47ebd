package profile

import (
	"crypto/x509"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/enrolltest"
)

const month = 30 * 24 * time.Hour

// setClock makes m issue certificates for a month, by a clock that is ahead by skew.
func setClock(m *enrolltest.Member, ca *enrolltest.CA, skew time.Duration, quorum bool) {
	m.SetAnswer(func(c enrolltest.Call, r *enroll.Response) bool {
		now := time.Now().Add(skew)
		r.Confirmed = quorum
		r.Certificate = ca.Sign(x509.Certificate{
			Subject: enroll.Subject(c.Kind, c.Name), NotBefore: now.Add(-time.Hour), NotAfter: now.Add(month),
		}, c.Key).Raw
		return true
	})
}

func TestAMemberWithTheRightTimeIsPreferred(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	right, wrong := enrolltest.Start(t, ca), enrolltest.Start(t, ca)
	endpoints := []string{"https://" + right.Address, "https://" + wrong.Address}
	for _, m := range []*enrolltest.Member{right, wrong} {
		m.Change(func(s *enrolltest.State) { s.Endpoints = endpoints })
	}
	setClock(right, ca, 0, true)
	token := right.Token()
	token.Addresses = append(token.Addresses, wrong.Address)

	for range 6 { // the members are asked in random order
		setClock(wrong, ca, 8*time.Hour, true)
		p, err := Enroll(t.Context(), newDir(t), token, "ann", nil)
		check(t, err)
		check(t, p.Problem())

		for _, skew := range []time.Duration{8 * time.Hour, -month + time.Hour, -12 * month} {
			setClock(wrong, ca, skew, true)
			check(t, p.Renew(t.Context()))
			if left := time.Until(p.NotAfter()).Round(time.Hour); left != month {
				t.Fatalf("beside a clock that is off by %v, the certificate lasts %v", skew, left)
			}
		}
	}
}

func TestALoneMemberWithAWrongClockSpoilsNoCertificate(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	m := enrolltest.Start(t, ca)
	setClock(m, ca, 0, true)
	p := enrollAt(t, m, newDir(t))
	working := p.Certificate()

	for _, skew := range []time.Duration{8 * time.Hour, -month + time.Hour, -12 * month} {
		setClock(m, ca, skew, false)
		wantError(t, p.Renew(t.Context()), "correct the clock")
		if !open(t, p.Dir()).Certificate().Equal(working) {
			t.Fatalf("a clock that is off by %v replaced the certificate", skew)
		}
	}
}

func TestAMachineWithAWrongClockRenewsBesideASilentMember(t *testing.T) {
	t.Parallel()
	ca := enrolltest.NewCA(nil)
	m := enrolltest.Start(t, ca)
	m.Change(func(s *enrolltest.State) { s.Endpoints = append(s.Endpoints, "https://"+enrolltest.Silent(t)) })
	p := enrollAt(t, m, newDir(t))
	old := p.Certificate()

	setClock(m, ca, 8*time.Hour, true)
	began := time.Now()
	check(t, p.Renew(t.Context()))
	if took := time.Since(began); open(t, p.Dir()).Certificate().Equal(old) || took >= 10*time.Second {
		t.Errorf("the certificate was not renewed, or only after the silent member's timeout (%v)", took)
	}
}
