package access

import (
	"context"
	"errors"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// Errors defined by this package. Implementations of [Users] may return other errors.
var (
	ErrUnauthenticated = errors.New("user name is empty: log in or use a client certificate")
	ErrForbidden       = errors.New("permission denied")
	// ErrUnavailable wraps an error that prevented authentication. The credentials may be valid.
	ErrUnavailable = errors.New("cannot verify the credentials, try again")
	// ErrThrottled reports a login that was refused before its password was checked.
	ErrThrottled = errors.New("too many login attempts for this user: check the password, and try again later")
)

// Credentials are the proof of identity that a call presents.
type Credentials struct {
	// Token is a token issued by Authenticate.
	Token string
	// CommonName is the common name in the verified client certificate of this connection. It is
	// never taken from a proxy's certificate or from the server's own certificate.
	CommonName string
	// Key is the digest of that certificate's key if it was issued to an enrolled identity.
	Key enroll.Digest
	// Local is set, in place of Token, if an agent makes the call for a program on its host that
	// presented no credentials. Its node is empty, because only the certificate can name that.
	Local *enroll.Local
	// Password is set if the call carries HTTP basic credentials. Only a [Fallback] checks it.
	Password *Password
}

// A Password is a user's name and password, and the address of the client that sent them.
type Password struct{ Name, Password, From string }

// A Fallback authenticates callers without a quorum, against the users that the member last knew.
type Fallback interface {
	// Authenticate returns the caller that c identifies, which is anonymous if c is empty.
	Authenticate(ctx context.Context, c Credentials) (Caller, error)
	// ByReadOnlyToken returns the user of a read-only token, and reports whether the token is
	// valid.
	ByReadOnlyToken(token string) (Caller, bool)
}

// Users authenticates callers.
type Users interface {
	// Enabled reports whether authentication is enabled. It must cost only one atomic load.
	Enabled() bool
	// Authenticate returns the caller that c identifies, which is anonymous if c is empty.
	Authenticate(ctx context.Context, c Credentials) (Caller, error)
	// CheckAdmin returns an error unless the caller has the root role.
	CheckAdmin(c Caller) error
	// CheckBackup returns an error unless the caller may take backups.
	CheckBackup(c Caller) error
	// CheckAudit returns an error unless the caller may list everyone's rights.
	CheckAudit(c Caller) error
}

// An Authorizer authenticates calls and checks their access level.
type Authorizer struct {
	users    Users
	fallback Fallback // may be nil
}

// New returns an Authorizer. If users is nil, it allows every call.
func New(users Users) *Authorizer { return &Authorizer{users: users} }

// WithFallback returns a copy of d that uses f for the calls that must work without a quorum.
func (d *Authorizer) WithFallback(f Fallback) *Authorizer {
	return &Authorizer{users: d.users, fallback: f}
}

// NeedsCaller reports whether a call with the given access level must be authenticated. If not,
// there is no need to collect its credentials.
func (d *Authorizer) NeedsCaller(a Access) bool {
	return d.users != nil && a != Public && a != Requests && d.users.Enabled()
}

// Authorize authenticates a call and returns a context that carries its caller. It returns an error
// if the caller lacks the given access level.
func (d *Authorizer) Authorize(ctx context.Context, a Access, creds Credentials) (context.Context, error) {
	if !d.NeedsCaller(a) {
		return ctx, nil
	}
	c, err := d.users.Authenticate(ctx, creds)
	if err != nil {
		return ctx, err
	}
	return d.AuthorizeAs(ctx, a, c)
}

// AuthorizeLastKnown is like Authorize, but uses the [Fallback] if there is one. It must be used
// only for calls that change nothing.
func (d *Authorizer) AuthorizeLastKnown(ctx context.Context, a Access, creds Credentials) (context.Context, error) {
	if d.fallback == nil || !d.NeedsCaller(a) {
		return d.Authorize(ctx, a, creds)
	}
	c, err := d.fallback.Authenticate(ctx, creds)
	if err != nil {
		return ctx, err
	}
	return d.AuthorizeAs(ctx, a, c)
}

// AuthorizeAs is like Authorize, for a caller that has already been authenticated.
func (d *Authorizer) AuthorizeAs(ctx context.Context, a Access, c Caller) (context.Context, error) {
	if !d.NeedsCaller(a) {
		return ctx, nil
	}
	return With(ctx, c), d.checkAccess(a, c)
}

func (d *Authorizer) checkAccess(a Access, c Caller) error {
	switch a {
	case Public, Mounted:
		return nil
	case Keys, User, Lease, Admin, Backup, Audit:
		switch {
		case c.IsAnonymous():
			return ErrUnauthenticated
		case c.User == "" && a != Keys:
			return ErrForbidden // internal components may only read keys
		case a == Admin:
			return d.users.CheckAdmin(c)
		case a == Backup:
			return d.users.CheckBackup(c)
		case a == Audit:
			return d.users.CheckAudit(c)
		}
		return nil
	}
	return ErrForbidden
}
