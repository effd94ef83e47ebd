package v3rpc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/interval"
)

// Stand returns a context for which MayRead goes on answering by the newest users and roles, as for a watch: its caller is recognised
// now, and must remain who he is.
func (s *Server) Stand(ctx context.Context) context.Context {
	return context.WithValue(ctx, standingKey{}, &standing{recognise: func() (access.Caller, error) { return access.From(ctx), nil }})
}

// MayRead tells whether the caller behind an HTTP request may read all keys that begin so, by the newest view. It is what ranges and
// watches ask, and costs no call. The error is door.ErrForbidden, or door.ErrNobody if he has to say anew who he is.
func (s *Server) MayRead(ctx context.Context, prefix string) error {
	p, err := permit(ctx, s.guard.node.View())
	if err == nil {
		err = toStatus(p.ReadRange(interval.Prefix([]byte(prefix))))
	}
	switch {
	case err == nil:
		return nil
	case errors.Is(err, rpctypes.ErrGRPCPermissionDenied):
		return access.ErrForbidden
	}
	return access.ErrNobody
}

// Permit says what the caller behind an HTTP request may do by a view. An error means that the caller has to log in.
func (s *Server) Permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	return permit(ctx, v)
}
