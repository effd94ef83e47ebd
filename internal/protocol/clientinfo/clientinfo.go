// Package clientinfo holds the settings and properties of an SDK client that are not part of its
// public API. The conn argument of each function is the result of the client's Conn method.
package clientinfo

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
)

// ErrSilent is the cause with which to cancel a stream whose member does not answer. The client
// then prefers another member.
var ErrSilent = errors.New("sdk: the member has stopped answering")

// SessionKey is the key under which the contexts of a session hold that session.
type SessionKey struct{}

// Conn is implemented by the SDK's connection.
type Conn interface {
	// OneUser reports whether the client uses the same authentication token for every call,
	// regardless of the call's context.
	OneUser() bool
	// CallTimeout returns the time limit of a call whose context has no deadline.
	CallTimeout() time.Duration
	// NoteAnswer releases the client's background requests, because the cluster has answered another.
	NoteAnswer()
	// Recovered returns a channel that is closed by the next answer that follows a failure.
	Recovered() <-chan struct{}
	// SessionPool returns the client's pool of idle sessions, which the first call creates. The client
	// closes the pool before its connections. The result is nil if it did so before the first call.
	SessionPool(create func() Pool) Pool
}

// A Pool holds resources of a client that are not in use.
type Pool interface{ Close() }

// Allowed reports whether a call made with ctx may share a request, a stream or a lease with other
// calls. Sharing is not allowed if the context can select the user who makes the call. A context
// can do that through a token source or through gRPC metadata. A member uses metadata when it makes
// calls on behalf of its clients.
func Allowed(ctx context.Context, conn grpc.ClientConnInterface) bool {
	if c, ok := conn.(Conn); !ok || !c.OneUser() {
		return false
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	return len(md) == 0
}

type callerKey struct{}

// WithCaller returns a context for the calls that a server makes on behalf of a client. The caller
// is a comparable value. Calls with equal callers may share a request, which then carries the
// credentials of any one of them, so they must have the same permissions.
func WithCaller(ctx context.Context, caller any) context.Context {
	return context.WithValue(ctx, callerKey{}, caller)
}

// Caller returns a value that is equal for calls that may share a request. It reports false if a
// call made with ctx may share none.
func Caller(ctx context.Context, conn grpc.ClientConnInterface) (caller any, ok bool) {
	caller = ctx.Value(callerKey{})
	return caller, caller != nil || Allowed(ctx, conn)
}

// Quiet is an option for a presence stream. The stream gets a connection that carries only such
// streams, and that closes in the orderly way only with the client or its process.
type Quiet struct{ grpc.EmptyCallOption }

// Timeout returns the time limit of a call whose context has no deadline.
func Timeout(conn grpc.ClientConnInterface) time.Duration { return conn.(Conn).CallTimeout() }
