package v3rpc

import (
	"context"
	"math"

	"github.com/musterhq/muster/core/access"
)

// Lasting returns a context for a request that makes calls over a long time. The calls have the caller's permissions as they are at
// each moment, instead of failing after the first change of users or roles. Once the user is deleted or has another password, they are
// anonymous.
func (s *Server) Lasting(ctx context.Context) context.Context {
	caller := access.From(ctx)
	if caller.User == "" {
		return ctx
	}
	proof := proofOf(s.guard.node.View().Auth, caller)
	caller.Revision = math.MaxUint64 // never outdated: the proof takes the place of that check
	return lasting{
		Context: s.ForCaller(access.With(ctx, caller)), anonymous: s.ForCaller(access.With(ctx, access.Caller{})),
		proven: func() bool { return proof.holds(s.guard.node.View().Auth, caller) },
	}
}

type lasting struct {
	context.Context
	anonymous context.Context
	proven    func() bool
}

func (l lasting) Value(key any) any {
	if l.proven() {
		return l.Context.Value(key)
	}
	return l.anonymous.Value(key)
}
