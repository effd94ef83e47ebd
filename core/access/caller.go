package access

import "context"

// Caller is whom a call is made for. The zero value is nobody.
type Caller struct {
	// User is whose permissions count.
	User string
	// Revision is that of users and roles when the caller was recognised. It goes
	// into the log beside User, so that a permission taken away meanwhile is noticed.
	Revision uint64
	// Reads is set for a part of this program instead: it may read the keys that
	// begin so, and do nothing else.
	Reads string
}

// Nobody tells that it isn't known who calls.
func (c Caller) Nobody() bool { return c.User == "" && c.Reads == "" }

type callerKey struct{}

// With returns a context whose calls are c's.
func With(ctx context.Context, c Caller) context.Context {
	return context.WithValue(ctx, callerKey{}, c)
}

// From is who a context's calls are made for: nobody while users are off.
func From(ctx context.Context) Caller {
	c, _ := ctx.Value(callerKey{}).(Caller)
	return c
}

// Entered tells that ctx is that of a request that came in by the door, be its caller nobody.
func Entered(ctx context.Context) bool { return ctx.Value(callerKey{}) != nil }

// Part is a part of this program, as the remote address of its in-process connections.
type Part struct {
	Name  string // such as dns
	Reads string // see Caller.Reads; empty: nothing
}

// Network implements net.Addr.
func (Part) Network() string { return "in-process" }

func (p Part) String() string { return "in-process:" + p.Name }
