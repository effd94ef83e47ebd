package access

import (
	"context"
	"errors"
)

// The refusals that are the door's own. Others come from Users.
var (
	ErrNobody    = errors.New("user name is empty: authenticate, or come with a client certificate")
	ErrForbidden = errors.New("permission denied")
	// ErrUnsure goes with what keeps Users from finding out who calls: he may be right.
	ErrUnsure = errors.New("can't tell who calls, try again")
	// ErrThrottled refuses a login without checking its password.
	ErrThrottled = errors.New("too many login attempts for this user: check the password, and try again later")
)

// Credentials are what a call has to show for itself.
type Credentials struct {
	// Token is what Authenticate gave out.
	Token string
	// CommonName is that of the client certificate which this very connection
	// came with and which was verified. A proxy's or the server's own never gets here.
	CommonName string
}

// Users knows who is who.
type Users interface {
	// On tells whether anybody has to say who he is. It is asked at every call
	// and must be one atomic load.
	On() bool
	// Who recognises a caller. No credentials are no error, but nobody.
	Who(ctx context.Context, c Credentials) (Caller, error)
	// CheckAdmin returns nil if the caller has the root role, else the refusal.
	CheckAdmin(c Caller) error
}

// Door lets calls in.
type Door struct{ users Users }

// New makes a door; without users everybody may do everything.
func New(users Users) *Door { return &Door{users: users} }

// Asks tells whether it matters who makes a call. Where it doesn't, credentials need not be gathered.
func (d *Door) Asks(a Access) bool {
	return d.users != nil && a != Public && a != Requests && d.users.On()
}

// Enter recognises who makes a call and returns a context that carries him, and
// the reason if he may not make such a call.
func (d *Door) Enter(ctx context.Context, a Access, creds Credentials) (context.Context, error) {
	if !d.Asks(a) {
		return ctx, nil
	}
	c, err := d.users.Who(ctx, creds)
	if err != nil {
		return ctx, err
	}
	return d.EnterAs(ctx, a, c)
}

// EnterAs is Enter for a caller who was recognised before, on his way in to what
// is mounted beside the core.
func (d *Door) EnterAs(ctx context.Context, a Access, c Caller) (context.Context, error) {
	if !d.Asks(a) {
		return ctx, nil
	}
	return With(ctx, c), d.may(a, c)
}

func (d *Door) may(a Access, c Caller) error {
	switch a {
	case Public, Mounted:
		return nil
	case Keys, User, Lease, Admin:
		switch {
		case c.Nobody():
			return ErrNobody
		case c.User == "" && a != Keys:
			return ErrForbidden // a part of the program reads, and nothing else
		case a == Admin:
			return d.users.CheckAdmin(c)
		}
		return nil
	}
	return ErrForbidden
}
