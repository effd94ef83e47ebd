package v3rpc

import (
	"context"
	"encoding/base64"
	"log/slog"
	"slices"
	"strconv"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// authServer implements etcd's Auth service. Changes go through the raft log, and queries are
// linearizable reads. Passwords are hashed or verified here and never passed on.
type authServer struct {
	pb.UnimplementedAuthServer
	*member
	users     *authn.Users
	passwords *authn.Guard
	tickets   *authn.Tickets
	tokens    EnrollmentTokens // may be nil
	log       *slog.Logger
	remote    func(context.Context) string // the client's address
}

// EnrollmentTokens ends the enrollment tokens of deleted users. *issuer.Issuer implements it.
type EnrollmentTokens interface {
	// RevokeTokensOf is called after a user has been deleted.
	RevokeTokensOf(ctx context.Context, user string)
	// BeforeNewUser is called before a user is added. Its error fails the request.
	BeforeNewUser(ctx context.Context) error
}

// change proposes a change to users or roles and writes it to the audit log.
func change[Resp proto.Message](ctx context.Context, a *authServer, r *pb.InternalRaftRequest, resp Resp) (none Resp, _ error) {
	if err := checkAuthLimits(a.node.View().Auth, r); err != nil {
		return none, err
	}
	resp, err := executeInto(ctx, a.member, machine.AuthChange, r, resp)
	a.audit(ctx, r, err)
	return resp, err
}

func (a *authServer) AuthEnable(ctx context.Context, r *pb.AuthEnableRequest) (*pb.AuthEnableResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthEnable: r}, new(pb.AuthEnableResponse))
}

func (a *authServer) AuthDisable(ctx context.Context, r *pb.AuthDisableRequest) (*pb.AuthDisableResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthDisable: r}, new(pb.AuthDisableResponse))
}

// errHashSent rejects a request in which the client sent a password hash. etcd would store such a
// hash unchanged. Muster returns an error because silently ignoring the hash would create a user
// without a password.
var errHashSent = status.Error(codes.InvalidArgument, "hashedPassword is not accepted from clients: send the plain password, which the server hashes")

func (a *authServer) UserAdd(ctx context.Context, r *pb.AuthUserAddRequest) (*pb.AuthUserAddResponse, error) {
	if r.HashedPassword != "" {
		return nil, errHashSent
	}
	stored := &pb.AuthUserAddRequest{Name: r.Name, Options: r.Options}
	// etcd's clients may add a user with an empty password, but they never log in with one. Store
	// no hash, so that other clients cannot log in with an empty password either.
	if !r.GetOptions().GetNoPassword() && r.Password != "" {
		hash, err := a.passwords.Hash(ctx, r.Password)
		if err != nil {
			return nil, toStatus(err)
		}
		stored.HashedPassword = base64.StdEncoding.EncodeToString(hash)
	}
	if a.tokens != nil {
		if err := a.tokens.BeforeNewUser(ctx); err != nil {
			return nil, toStatus(err)
		}
	}
	return change(ctx, a, &pb.InternalRaftRequest{AuthUserAdd: stored}, new(pb.AuthUserAddResponse))
}

func (a *authServer) UserDelete(ctx context.Context, r *pb.AuthUserDeleteRequest) (*pb.AuthUserDeleteResponse, error) {
	resp, err := change(ctx, a, &pb.InternalRaftRequest{AuthUserDelete: r}, new(pb.AuthUserDeleteResponse))
	if err == nil && a.tokens != nil {
		a.tokens.RevokeTokensOf(ctx, r.Name)
	}
	return resp, err
}

func (a *authServer) UserChangePassword(ctx context.Context, r *pb.AuthUserChangePasswordRequest) (*pb.AuthUserChangePasswordResponse, error) {
	if r.HashedPassword != "" {
		return nil, errHashSent
	}
	stored := &pb.AuthUserChangePasswordRequest{Name: r.Name}
	// With an empty password, store no hash. The user then cannot log in, as in UserAdd.
	if r.Password != "" {
		hash, err := a.passwords.Hash(ctx, r.Password)
		if err != nil {
			return nil, toStatus(err)
		}
		stored.HashedPassword = base64.StdEncoding.EncodeToString(hash)
	}
	return change(ctx, a, &pb.InternalRaftRequest{AuthUserChangePassword: stored}, new(pb.AuthUserChangePasswordResponse))
}

func (a *authServer) UserGrantRole(ctx context.Context, r *pb.AuthUserGrantRoleRequest) (*pb.AuthUserGrantRoleResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthUserGrantRole: r}, new(pb.AuthUserGrantRoleResponse))
}

func (a *authServer) UserRevokeRole(ctx context.Context, r *pb.AuthUserRevokeRoleRequest) (*pb.AuthUserRevokeRoleResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthUserRevokeRole: r}, new(pb.AuthUserRevokeRoleResponse))
}

func (a *authServer) RoleAdd(ctx context.Context, r *pb.AuthRoleAddRequest) (*pb.AuthRoleAddResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthRoleAdd: r}, new(pb.AuthRoleAddResponse))
}

func (a *authServer) RoleDelete(ctx context.Context, r *pb.AuthRoleDeleteRequest) (*pb.AuthRoleDeleteResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthRoleDelete: r}, new(pb.AuthRoleDeleteResponse))
}

func (a *authServer) RoleGrantPermission(ctx context.Context, r *pb.AuthRoleGrantPermissionRequest) (*pb.AuthRoleGrantPermissionResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthRoleGrantPermission: r}, new(pb.AuthRoleGrantPermissionResponse))
}

func (a *authServer) RoleRevokePermission(ctx context.Context, r *pb.AuthRoleRevokePermissionRequest) (*pb.AuthRoleRevokePermissionResponse, error) {
	return change(ctx, a, &pb.InternalRaftRequest{AuthRoleRevokePermission: r}, new(pb.AuthRoleRevokePermissionResponse))
}

// read returns the auth state after a read barrier. It fails unless the caller is root or an
// auditor, or the function allowed returns true for the caller.
func (a *authServer) read(ctx context.Context, allowed func(s *auth.State, caller string) bool) (*auth.State, error) {
	if err := a.node.ReadBarrier(ctx); err != nil {
		return nil, toStatus(err)
	}
	s, caller := a.node.View().Auth, access.From(ctx).User
	if err := s.CheckAudit(caller); err != nil && !allowed(s, caller) {
		return nil, toStatus(err)
	}
	return s, nil
}

func noOther(*auth.State, string) bool   { return false }
func anyCaller(*auth.State, string) bool { return true }

// AuthStatus needs no credentials, as in etcd, because clients call it before they log in.
func (a *authServer) AuthStatus(ctx context.Context, _ *pb.AuthStatusRequest) (*pb.AuthStatusResponse, error) {
	s, err := a.read(ctx, anyCaller)
	if err != nil {
		return nil, err
	}
	if trust := s.Trust(); trust != nil {
		// SetTrailer fails only if the call has already ended.
		_ = grpc.SetTrailer(ctx, metadata.Pairs(enroll.GenerationKey, strconv.FormatUint(trust.Generation, 10)))
	}
	return &pb.AuthStatusResponse{Header: a.header(), Enabled: s.Enabled, AuthRevision: s.Revision}, nil
}

func (a *authServer) UserGet(ctx context.Context, r *pb.AuthUserGetRequest) (*pb.AuthUserGetResponse, error) {
	a.answerAgent(ctx, r.Name)
	s, err := a.read(ctx, func(_ *auth.State, caller string) bool { return caller == r.Name })
	if err != nil {
		return nil, err
	}
	u := s.User(r.Name)
	if u == nil {
		return nil, toStatus(auth.ErrUserNotFound)
	}
	return &pb.AuthUserGetResponse{Header: a.header(), Roles: u.Roles}, nil
}

func (a *authServer) UserList(ctx context.Context, _ *pb.AuthUserListRequest) (*pb.AuthUserListResponse, error) {
	s, err := a.read(ctx, noOther)
	if err != nil {
		return nil, err
	}
	resp := &pb.AuthUserListResponse{Header: a.header()}
	for _, u := range s.Users() {
		resp.Users = append(resp.Users, string(u.Name))
	}
	return resp, nil
}

func (a *authServer) RoleGet(ctx context.Context, r *pb.AuthRoleGetRequest) (*pb.AuthRoleGetResponse, error) {
	s, err := a.read(ctx, func(s *auth.State, caller string) bool { return slices.Contains(s.User(caller).GetRoles(), r.Role) })
	if err != nil {
		return nil, err
	}
	role := s.Role(r.Role)
	if role == nil {
		return nil, toStatus(auth.ErrRoleNotFound)
	}
	resp := &pb.AuthRoleGetResponse{Header: a.header(), Perm: role.KeyPermission}
	if r.Role == auth.Root {
		resp.Perm = []*authpb.Permission{{PermType: authpb.Permission_READWRITE, RangeEnd: []byte{0}}}
	}
	return resp, nil
}

func (a *authServer) RoleList(ctx context.Context, _ *pb.AuthRoleListRequest) (*pb.AuthRoleListResponse, error) {
	s, err := a.read(ctx, noOther)
	if err != nil {
		return nil, err
	}
	resp := &pb.AuthRoleListResponse{Header: a.header()}
	for _, r := range s.Roles() {
		resp.Roles = append(resp.Roles, string(r.Name))
	}
	return resp, nil
}
