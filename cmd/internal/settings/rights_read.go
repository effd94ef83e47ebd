package settings

import (
	"cmp"
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/api/v3rpc"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func (c Cluster) readRights(ctx context.Context, s *state) (err error) {
	for _, read := range []func(context.Context, *state) error{c.readUsers, c.readRoles, c.readEnrollment} {
		if err := read(ctx, s); err != nil {
			return err
		}
	}
	s.caller, err = c.Caller(ctx)
	return err
}

// Caller returns the name of the caller, or "" while authentication is disabled.
func (c Cluster) Caller(ctx context.Context) (string, error) {
	var trailer metadata.MD
	ctx = metadata.AppendToOutgoingContext(ctx, v3rpc.WhoAmIKey, "1")
	_, err := call(ctx, c, c.auth().UserGet, &pb.AuthUserGetRequest{Name: auth.Root}, grpc.Trailer(&trailer))
	if names := trailer.Get(v3rpc.WhoAmIKey); len(names) > 0 {
		return cmp.Or(names...), nil
	}

	// The call has failed, or a proxy has dropped the trailer.
	status, statusErr := call(ctx, c, c.auth().AuthStatus, &pb.AuthStatusRequest{})
	if statusErr == nil && !status.GetEnabled() {
		return "", nil
	}
	return c.Login, err
}

// readUsers makes each user a holder, even one without roles.
func (c Cluster) readUsers(ctx context.Context, s *state) error {
	holders, err := callAdmin(ctx, c, enrolladmin.RoleHolders, "")
	if err != nil {
		return err
	}
	users, err := call(ctx, c, c.auth().UserList, &pb.AuthUserListRequest{})

	s.holders = map[string][]string{}
	for _, name := range users.GetUsers() {
		s.holders[name] = nil
	}
	for _, h := range holders {
		if h.Kind == "user" {
			s.holders[h.Name] = h.Roles
		}
	}
	return err
}

func (c Cluster) readRoles(ctx context.Context, s *state) error {
	all, err := call(ctx, c, c.auth().RoleList, &pb.AuthRoleListRequest{})
	if err != nil {
		return err
	}

	names := MissingFrom(all.Roles, []string{auth.Root})
	roles := make([]permissions, len(names))
	err = forEach(ctx, len(names), maxRequests, func(i int) error {
		role, err := call(ctx, c, c.auth().RoleGet, &pb.AuthRoleGetRequest{Role: names[i]})
		roles[i] = newPermissions(role.GetPerm())
		return err
	})

	s.roles = map[string]permissions{}
	for i, name := range names {
		s.roles[name] = roles[i]
	}
	return err
}

func (c Cluster) readEnrollment(ctx context.Context, s *state) error {
	s.groups, s.hosts, s.identities = map[string]enroll.Rights{}, map[string]int{}, map[string]enroll.Identity{}
	groups, err := callAdmin(ctx, c, enrolladmin.GroupList, enroll.Empty{})
	if status.Code(err) == codes.FailedPrecondition {
		return nil // the cluster has no CAs
	} else if err != nil {
		return err
	}
	for _, g := range groups {
		g.Services = simplifyServices(g.Services)
		for i, u := range g.UnixUsers {
			g.UnixUsers[i].Services = simplifyServices(u.Services)
		}
		s.groups[g.Group], s.hosts[g.Group] = g.Rights, g.Hosts
	}

	identities, err := enrolladmin.ListIdentities("", func(q enroll.IdentityQuery) (enroll.IdentityPage, error) {
		return callAdmin(ctx, c, enrolladmin.IdentityList, q)
	})
	if err != nil {
		return err
	}
	for _, id := range identities {
		if id.Revoked != 0 {
			continue
		}
		s.identities[id.User()] = id
		if id.Group == "" {
			s.holders[id.User()] = id.Roles
		}
	}

	s.tokens, err = callAdmin(ctx, c, enrolladmin.TokenList, enroll.Empty{})
	s.allTokens = make(map[string]enroll.Grant, len(s.tokens))
	for _, t := range s.tokens {
		s.allTokens[t.ID] = t
	}
	s.tokens = slices.DeleteFunc(s.tokens, func(g enroll.Grant) bool {
		g.Suspended = false // it may be reinstated
		return !g.IsUsable(time.Now().UnixNano())
	})
	return err
}
