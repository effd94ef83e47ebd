// Package fairshare divides bounded tables and slots among users, so that one user cannot displace
// another.
//
// [Table] is a cache, and [Gate] is a semaphore. [WithUser] and [User] carry the user in a context.
package fairshare

import "context"

type userKey struct{}

// WithUser returns a context for which [User] obtains the user's name from the resolve function.
// The name is resolved on demand, because resolving it may need a call to the cluster.
func WithUser(ctx context.Context, resolve func(context.Context) string) context.Context {
	return context.WithValue(ctx, userKey{}, resolve)
}

// User returns the verified name of the user on whose behalf ctx runs. It is empty if the user is
// unknown or authentication is disabled.
func User(ctx context.Context) string {
	if resolve, ok := ctx.Value(userKey{}).(func(context.Context) string); ok {
		return resolve(ctx)
	}
	return ""
}
