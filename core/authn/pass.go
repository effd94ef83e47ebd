package authn

import (
	"encoding/json"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/manualcert"
)

// A Pass records that a user has authenticated, so that a token can be issued later without the
// user's credentials. Like a token, it ends with the user's password or the identity's key.
type Pass struct {
	session
	// Certificate is set if the user authenticated with a manually issued certificate. The Pass and
	// its token then also end with that certificate.
	Certificate *manualcert.Validity
}

// NewPass returns a Pass for a caller. It returns auth.ErrOldRevision if the caller's authentication
// does not hold in s, and auth.ErrFailed if the caller may not hold a token.
func NewPass(s *auth.State, c access.Caller) (*Pass, error) {
	switch {
	case c.ReadOnly || !s.MayLogIn(c.User):
		return nil, auth.ErrFailed
	case s.AdvanceFor(c.User, c.Revision) != s.Revision:
		return nil, auth.ErrOldRevision
	}
	return &Pass{user: c.User, password: string(s.User(c.User).Password), revision: s.Revision}, nil
}

// encodedPass is the form in which members exchange a Pass.
type encodedPass struct {
	User     []byte `json:"user"`
	Password []byte `json:"password"` // the hash, which every member has
	Revision uint64 `json:"revision"`

	Certificate *manualcert.Validity `json:"certificate,omitempty"`
}

// Encode returns p in a form for another member. It is not signed, so it must not pass through a
// client.
func (p *Pass) Encode() []byte {
	e := encodedPass{[]byte(p.user), []byte(p.password), p.revision, p.Certificate}
	b, _ := json.Marshal(e) // this type always encodes
	return b
}

// DecodePass parses the result of [Pass.Encode], and reports whether it is well-formed.
func DecodePass(b []byte) (*Pass, bool) {
	var e encodedPass
	if json.Unmarshal(b, &e) != nil || len(e.User) == 0 {
		return nil, false
	}
	return &Pass{session{user: string(e.User), password: string(e.Password), revision: e.Revision}, e.Certificate}, true
}

// User returns the name of the user that p was created for.
func (p *Pass) User() string { return p.user }

// Check returns an error unless p is still valid in s.
func (p *Pass) Check(s *auth.State) error {
	switch {
	case !s.Enabled:
		return auth.ErrNotEnabled
	case !p.isValid(s):
		return auth.ErrFailed
	}
	return nil
}

// Redeem returns a read-only token for the user of p.
func (k *LastKnown) Redeem(p *Pass) (string, error) {
	state := k.users.cfg.State()
	if err := p.Check(state); err != nil {
		return "", err
	}
	if k.users.hasEnded(p.Certificate) {
		return "", auth.ErrFailed
	}
	return k.issue(state, p.user, p.Certificate), nil
}
