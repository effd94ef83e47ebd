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
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/describe"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/protocol/musterpb"
)

// ErrNotSetUp means that the cluster has no CAs.
var ErrNotSetUp = errors.New("enrollment is not set up on this cluster: run 'muster ctl pki adopt' with the CAs that issued its certificates, " +
	"or start a new cluster with 'muster server --init ADDRESS --data-dir DIR'")

// needs is a set of preconditions of a method. The caller needs the root role, except with forAuditors
// or forAnyUser.
type needs int

const (
	needsTrust needs = 1 << iota
	// needsAuth keeps anonymous callers from obtaining what would remain valid once authentication
	// is enabled.
	needsAuth
	needsTLS
	forAuditors
	forAnyUser
)

// Register adds the service musterpb.Enrollment to a server whose interceptor authorizes its calls.
func (i *Issuer) Register(into grpc.ServiceRegistrar) {
	musterpb.RegisterEnrollmentServer(into, adminServer{i})
}

type adminServer struct{ *Issuer }

// A payload holds a request or response in JSON.
type payload = wrapperspb.BytesValue

func (s adminServer) TokenCreate(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TokenCreate, r, needsTrust|needsAuth, s.createToken)
}

func (s adminServer) TokenList(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TokenList, r, needsTrust|forAuditors, listTokens)
}

func (s adminServer) TokenRevoke(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TokenRevoke, r, needsTrust, s.revokeToken)
}

func (s adminServer) IdentityList(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.IdentityList, r, needsTrust|forAuditors, listIdentities)
}

func (s adminServer) IdentityRevoke(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.IdentityRevoke, r, needsTrust, s.revokeIdentity)
}

func (s adminServer) IdentityRights(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.IdentityRights, r, needsTrust|needsAuth|forAnyUser, ownRights)
}

func (s adminServer) GroupList(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.GroupList, r, needsTrust|forAuditors, listGroups)
}

func (s adminServer) GroupChange(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.GroupChange, r, needsTrust|needsAuth, s.changeGroup)
}

func (s adminServer) GroupSet(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.GroupSet, r, needsTrust|needsAuth, s.setGroup)
}

func (s adminServer) RoleSet(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.RoleSet, r, 0, s.setRole)
}

func (s adminServer) GroupPreview(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.GroupPreview, r, needsTrust|needsAuth|forAuditors, asDryRun(s.setGroup))
}

func (s adminServer) RolePreview(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.RolePreview, r, forAuditors, asDryRun(s.setRole))
}

func (s adminServer) RoleHolders(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.RoleHolders, r, forAuditors, listHolders)
}

func (s adminServer) TokenReinstate(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TokenReinstate, r, needsTrust|needsAuth, s.reinstateToken)
}

func (s adminServer) TrustStatus(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustStatus, r, needsTrust, func(ctx context.Context, v *machine.View, _ enroll.Empty) (enroll.Status, error) {
		return s.status(ctx, v)
	})
}

func (s adminServer) TrustAdvance(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustAdvance, r, needsTrust|needsAuth, s.advance)
}

func (s adminServer) TrustAdopt(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustAdopt, r, needsAuth|needsTLS, s.adopt)
}

func (s adminServer) TrustExport(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustExport, r, needsTrust|needsAuth|needsTLS, s.export)
}

func (s adminServer) TrustExported(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustExported, r, needsTrust|needsAuth, s.markExported)
}

func (s adminServer) TrustLifetime(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustLifetime, r, needsTrust|needsAuth, s.setLifetime)
}

func (s adminServer) TrustAddresses(ctx context.Context, r *payload) (*payload, error) {
	return handle(ctx, s, enrolladmin.TrustAddresses, r, needsTrust|needsAuth, func(ctx context.Context, _ *machine.View, addresses []string) (enroll.Status, error) {
		if err := s.SetAddresses(ctx, addresses); err != nil {
			return enroll.Status{}, err
		}
		s.audit(ctx, "set the cluster's addresses", "addresses", addresses)
		return s.Status(ctx)
	})
}

// handle decodes a request and passes it to serve, with a view from after a read barrier.
func handle[Req, Resp any](
	ctx context.Context, s adminServer, m enrolladmin.Method[Req, Resp], r *payload, n needs,
	serve func(context.Context, *machine.View, Req) (Resp, error),
) (*payload, error) {
	var req Req
	if json.Unmarshal(r.GetValue(), &req) != nil {
		return nil, fail(codes.InvalidArgument, "cannot decode the request for %s", m.Name())
	}
	v, err := s.prepare(ctx, n)
	if err != nil {
		return nil, s.toStatus(err)
	}
	resp, err := serve(ctx, v, req)
	if err != nil {
		return nil, s.toStatus(err)
	}
	b, err := json.Marshal(resp)
	return wrapperspb.Bytes(b), err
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
	case n&forAnyUser != 0:
		return v, nil
	case n&forAuditors != 0:
		return v, v.Auth.CheckAudit(by.User)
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
	i.log.Info(message, append([]any{"by", access.From(ctx).User, "from", callerAddress(ctx)}, args...)...)
}

// auditChange is like audit, with the fields that describe c.
func (i *Issuer) auditChange(ctx context.Context, message string, c *auth.Change, args ...any) {
	i.audit(ctx, message, append(describe.Enrollment(c).Fields, args...)...)
}

// callerAddress returns the caller's address, or "".
func callerAddress(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		return p.Addr.String()
	}
	return ""
}
