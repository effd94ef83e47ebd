package authn

import (
	"context"
	"errors"
	"fmt"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// ErrCertificate reports a valid client certificate that authenticates nobody. If its identity is
// revoked or unknown, the error also wraps an *enroll.Refusal.
var ErrCertificate = errors.New("the client certificate is refused")

// byCertificate returns the caller that the connection's certificate identifies, which is anonymous
// if there is none.
func (u *Users) byCertificate(ctx context.Context, c access.Credentials, catchUp func(context.Context) error) (access.Caller, error) {
	if c.CommonName == "" {
		return access.Caller{}, nil
	}
	cert, state := certificate{c.CommonName, c.Key}, u.cfg.State()
	final, err := cert.check(state)
	if err != nil && !final && !u.unknown.has(cert, u.cfg.Now()) {
		if err := catchUp(ctx); err != nil {
			return access.Caller{}, err
		}
		state = u.cfg.State()
		if _, err = cert.check(state); err != nil {
			u.unknown.add(cert, u.cfg.Now())
		}
	}
	if err != nil {
		return access.Caller{}, err
	}
	if c.Local != nil {
		return localCaller(state, cert, *c.Local)
	}
	return access.Caller{User: c.CommonName, Revision: state.Revision}, nil
}

// localCaller returns the caller for the local programs l of the host that has the accepted
// certificate c.
func localCaller(s *auth.State, c certificate, l enroll.Local) (access.Caller, error) {
	kind, node, _ := enroll.ParseUser(c.name)
	l.Node = node
	if user := l.User(); c.key != "" && kind == enroll.Agent && s.IsLocalUser(user) {
		return access.Caller{User: user, Revision: s.Revision}, nil
	}
	return access.Caller{}, ErrInvalidToken
}

// A certificate holds the fields of a verified client certificate that authentication needs.
type certificate struct {
	name string
	key  enroll.Digest // empty unless the certificate was issued to an identity
}

// check returns an error unless c authenticates its name in s. If final is false, the error may be
// due to a member that has not applied a recent change.
func (c certificate) check(s *auth.State) (final bool, _ error) {
	kind, _, identityName := enroll.ParseUser(c.name)
	_, localName := enroll.ParseLocalUser(c.name)
	switch {
	case c.key != "" && kind == enroll.Member:
		return true, fmt.Errorf("%w: it belongs to a member, which cannot act as a client: use a profile from 'muster ctl enroll'", ErrCertificate)
	case c.key != "":
		if r := s.Refuse(c.name, c.key); r != nil {
			return r.Code == enroll.IdentityRevoked, fmt.Errorf("%w: %w", ErrCertificate, r)
		}
	case (identityName || localName) && (s.Identity(c.name) != nil || s.IsLocalUser(c.name) || s.User(c.name) == nil):
		// The user has to exist already. Otherwise an identity could have the name by the time that
		// the caller's write is applied, and enrollment does not raise the auth revision.
		return false, fmt.Errorf("%w: it was not issued by enrollment, and no user is called %.300q: enroll with a token, or use a certificate with a user's name", ErrCertificate, c.name)
	}
	return true, nil
}

const (
	maxUnknown = 1 << 14
	// recheckUnknown is short, because a key that a restore dropped can enroll again.
	recheckUnknown = 5 * time.Second
)

// unknownCertificates remembers the certificates that were still refused after catching up, so that
// a client that keeps retrying does not cause a read barrier with each call.
type unknownCertificates struct {
	checked *lru.Cache[certificate, time.Time]
}

func newUnknownCertificates() *unknownCertificates {
	checked, _ := lru.New[certificate, time.Time](maxUnknown) // fails only for a non-positive size
	return &unknownCertificates{checked}
}

func (u *unknownCertificates) add(c certificate, now time.Time) { u.checked.Add(c, now) }

func (u *unknownCertificates) has(c certificate, now time.Time) bool {
	at, ok := u.checked.Get(c)
	return ok && now.Sub(at) < recheckUnknown
}
