package v3rpc

import (
	"context"
	"errors"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/interval"
)

// StreamContext returns a context for a long-running HTTP request. When MayRead is called with that
// context, it checks against the latest users and roles, as a watch does. The check fails if the
// user in ctx has been deleted or has a new password.
func (s *Server) StreamContext(ctx context.Context) context.Context {
	return context.WithValue(ctx, streamAuthKey{}, &streamAuth{authenticate: func() (access.Caller, error) { return access.From(ctx), nil }})
}

// MayRead returns nil if the caller of an HTTP request may read all keys under prefix in the latest
// view. It applies the same check as ranges and watches, without an RPC. The error is
// access.ErrForbidden, or access.ErrUnauthenticated if the caller must log in again.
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
	return access.ErrUnauthenticated
}

// Permit returns an HTTP caller's permissions in v, or an error if the caller must log in.
func (s *Server) Permit(ctx context.Context, v *machine.View) (machine.Permit, error) {
	return permit(ctx, v)
}
