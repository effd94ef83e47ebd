package access

import "context"

// A Caller is the identity that a call is made for. The zero value is anonymous.
type Caller struct {
	// User is the name of the user whose permissions apply.
	User string
	// Revision is the auth revision at which the caller was authenticated. It is stored together
	// with User in the log entry of a write, so that the member can detect that a permission was
	// revoked after authentication.
	Revision uint64
	// Reads is set instead of User if the caller is an internal component. The component may only
	// read keys with this prefix.
	Reads string
	// ReadOnly is set if the caller presented a read-only token. Only the routes and methods that
	// change nothing accept such a token.
	ReadOnly bool
}

// IsAnonymous reports whether the caller is unauthenticated.
func (c Caller) IsAnonymous() bool { return c.User == "" && c.Reads == "" }

type callerKey struct{}

// With returns a context that carries c.
func With(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// From returns the caller in ctx. It is anonymous while authentication is disabled.
func From(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// HasCaller reports whether ctx carries a caller, even an anonymous one.
func HasCaller(ctx context.Context) bool { return ctx.Value(callerKey{}) != nil }

// A Part names an internal component, such as the DNS server. It serves as the remote address of
// the in-process connections that the component opens.
type Part struct {
	Name  string // for example "dns"
	Reads string // key prefix that the component may read; empty means no access
}

// Network implements net.Addr.
func (Part) Network() string { return "in-process" }

func (p Part) String() string { return "in-process:" + p.Name }
