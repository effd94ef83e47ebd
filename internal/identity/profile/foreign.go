package profile

import (
	"context"
	"crypto/x509"
	"errors"
	"slices"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
)

var errUnconfirmed = errors.New("no member with a quorum has answered")

// IsForeign asks the profile's cluster whether it lacks the CA that t pins, both among its present
// CAs and their predecessors. It returns an error if that cannot be told yet: a member without a
// quorum may have missed a rotation. It changes nothing, and does not send the token.
func (p *Profile) IsForeign(ctx context.Context, t enroll.Token) (bool, error) {
	knows := func(a *exchange.Result) bool {
		return a.Chain.DescendsFrom(t.Pin) || slices.ContainsFunc(a.CAs, func(der []byte) bool {
			ca, err := x509.ParseCertificate(der)
			return err == nil && enroll.KeyOf(ca) == t.Pin
		})
	}

	m := p.machine(p.current())
	// The members may all have moved. An address of another cluster fails verification.
	m.Addresses = exchange.Addresses(slices.Concat(m.Addresses, t.Addresses))
	m.Rank = func(a *exchange.Result) int {
		if a.Confirmed || knows(a) {
			return 0
		}
		return 1
	}

	switch a, err := m.Renew(ctx); {
	case knows(&a):
		return false, nil
	case a.Confirmed || IsDisowned(err):
		return true, nil
	case err != nil:
		return false, err
	}
	return false, errUnconfirmed
}
