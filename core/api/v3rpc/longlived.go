package v3rpc

import (
	"context"
	"math"

	"github.com/musterhq/muster/core/access"
)

// LongLivedContext returns a context for a request that makes calls over a long time. With an
// ordinary context, calls fail after the first change to users or roles. With this context, each
// call uses the caller's current permissions. The calls become anonymous once the user is deleted
// or changes password.
func (s *Server) LongLivedContext(ctx context.Context) context.Context {
	caller := access.From(ctx)
	if caller.User == "" {
		return ctx
	}
	user := snapshotUser(s.guard.node.View().Auth, caller)
	// Disable the check of the auth revision. Instead, each call checks that the user still matches
	// the snapshot taken above.
	caller.Revision = math.MaxUint64
	return longLivedContext{
		Context: s.ForCaller(access.With(ctx, caller)), anonymous: s.ForCaller(access.With(ctx, access.Caller{})),
		valid: func() bool { return user.matches(s.guard.node.View().Auth, caller) },
	}
}

type longLivedContext struct {
	context.Context
	anonymous context.Context
	valid     func() bool
}

func (l longLivedContext) Value(key any) any {
	if l.valid() {
		return l.Context.Value(key)
	}
	return l.anonymous.Value(key)
}
