package issuer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// ErrNotSetUp means that the cluster has no CAs.
var ErrNotSetUp = errors.New("enrollment is not set up on this cluster: run 'muster ctl pki adopt' with the CAs that issued its certificates, " +
	"or start a new cluster with 'muster server --init'")

// needs is a set of preconditions of a method, beyond the root role that core/access requires.
type needs int

const (
	needsTrust needs = 1 << iota
	// needsAuth keeps anonymous callers from obtaining what would remain valid once authentication
	// is enabled.
	needsAuth
	needsTLS
)

// Register adds the service [enroll.Service] to a server whose interceptor authorizes its calls.
func (i *Issuer) Register(into grpc.ServiceRegistrar) {
	into.RegisterService(&grpc.ServiceDesc{
		ServiceName: enroll.Service,
		HandlerType: (*any)(nil),
		Methods: []grpc.MethodDesc{
			method(i, enroll.TokenCreate, needsTrust|needsAuth, i.createToken),
			method(i, enroll.TokenList, needsTrust, listTokens),
			method(i, enroll.TokenRevoke, needsTrust, i.revokeToken),
			method(i, enroll.IdentityList, needsTrust, listIdentities),
			method(i, enroll.IdentityRevoke, needsTrust, i.revokeIdentity),
			method(i, enroll.TrustStatus, needsTrust, func(ctx context.Context, v *machine.View, _ enroll.Empty) (enroll.Status, error) {
				return i.status(ctx, v)
			}),
			method(i, enroll.TrustAdvance, needsTrust|needsAuth, i.advance),
			method(i, enroll.TrustAdopt, needsAuth|needsTLS, i.adopt),
			method(i, enroll.TrustExport, needsTrust|needsAuth|needsTLS, i.export),
			method(i, enroll.TrustExported, needsTrust|needsAuth, i.markExported),
			method(i, enroll.TrustLifetime, needsTrust|needsAuth, i.setLifetime),
		},
	}, i)
}

// method adapts serve, which is passed a view from after a read barrier.
func method[Req, Resp any](i *Issuer, m enroll.Method[Req, Resp], n needs, serve func(context.Context, *machine.View, Req) (Resp, error)) grpc.MethodDesc {
	info := &grpc.UnaryServerInfo{FullMethod: m.FullName()}
	handle := func(ctx context.Context, encoded any) (any, error) {
		var req Req
		if json.Unmarshal(encoded.(*wrapperspb.BytesValue).GetValue(), &req) != nil {
			return nil, fail(codes.InvalidArgument, "cannot decode the request for %s", string(m))
		}
		v, err := i.prepare(ctx, n)
		if err != nil {
			return nil, i.toStatus(err)
		}
		resp, err := serve(ctx, v, req)
		if err != nil {
			return nil, i.toStatus(err)
		}
		b, err := json.Marshal(resp)
		return wrapperspb.Bytes(b), err
	}
	return grpc.MethodDesc{
		MethodName: string(m),
		Handler: func(_ any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			request := new(wrapperspb.BytesValue)
			if err := decode(request); err != nil {
				return nil, err
			}
			return intercept(ctx, request, info, handle)
		},
	}
}

// prepare returns the latest view if the preconditions hold in it.
func (i *Issuer) prepare(ctx context.Context, n needs) (*machine.View, error) {
	v, err := i.latest(ctx)
	if err != nil {
		return nil, err
	}
	by := access.From(ctx)
	switch {
	case n&needsTrust != 0 && v.Auth.Trust() == nil:
		return nil, ErrNotSetUp
	case n&needsAuth != 0 && (!v.Auth.Enabled || by.User == ""):
		return nil, fail(codes.FailedPrecondition, "enrollment needs authentication, which is disabled: add the user root, and run 'muster ctl auth enable'")
	case n&needsTLS != 0 && !isSecure(ctx):
		return nil, fail(codes.FailedPrecondition, "CA keys are sent only over TLS: connect directly to a member's https endpoint")
	}
	// The interceptor may have used an older view, in which the caller still had the root role.
	return v, v.Auth.CheckAdmin(by.User)
}

func isSecure(ctx context.Context) bool {
	p, ok := peer.FromContext(ctx)
	if !ok {
		return false
	}
	addr, ok := p.Addr.(interface{ IsSecure() bool }) // see access.Addr
	return ok && addr.IsSecure()
}

func fail(code codes.Code, format string, args ...any) error {
	return status.Error(code, "muster: "+fmt.Sprintf(format, args...))
}

func (i *Issuer) toStatus(err error) error {
	if r, ok := errors.AsType[*enroll.Refusal](err); ok {
		return fail(codeOf(r.Code), "%s", r.Message)
	}
	switch {
	case errors.Is(err, ErrNotSetUp), errors.Is(err, machine.ErrMixedReleases), errors.Is(err, machine.ErrLevelHeld):
		return fail(codes.FailedPrecondition, "%v", err)
	case errors.Is(err, errConflict):
		return fail(codes.Unavailable, "%v", err)
	case i.cfg.WireError != nil:
		return i.cfg.WireError(err)
	case isTransient(err):
		return fail(codes.Unavailable, "%v", err)
	}
	return err
}

func codeOf(c enroll.Code) codes.Code {
	switch c {
	case enroll.Malformed:
		return codes.InvalidArgument
	case enroll.TokenUnknown, enroll.IdentityUnknown:
		return codes.NotFound
	case enroll.Unavailable:
		return codes.Unavailable
	default:
		return codes.FailedPrecondition
	}
}

// audit logs an operator's action, with the caller and its address.
func (i *Issuer) audit(ctx context.Context, message string, args ...any) {
	from := ""
	if p, ok := peer.FromContext(ctx); ok {
		from = p.Addr.String()
	}
	i.log.Info(message, append([]any{"by", access.From(ctx).User, "from", from}, args...)...)
}
