package ctl

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/termescape"
)

func authCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "auth",
		Short: "Enable or disable authentication, and check permissions",
		Long: `Enable or disable authentication, and check permissions. While authentication is disabled, any
client that can reach a member has full access.`,
		Example: `  # set up authentication
  muster ctl user add root
  muster ctl auth enable
  muster ctl --user root user add alice

  muster ctl --user root auth can alice put app/a`,
	}
	cmd.AddCommand(authEnableCommand(g), authDisableCommand(g), authStatusCommand(g), authCanCommand(g))
	return cmd
}

func authEnableCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "enable",
		Short:   "Enable authentication",
		Long:    `Enable authentication. The user root must exist, and is granted the root role if necessary.`,
		Example: `  muster ctl auth enable`,
		RunE: g.runWithArgs(0, "auth enable command does not accept any arguments", func(ctx context.Context, v *invocation, _ []string) error {
			_, err := callAuth(ctx, v, pb.AuthClient.AuthEnable, &pb.AuthEnableRequest{})
			if isEtcdError(err, rpctypes.ErrGRPCRootRoleNotExist) {
				if err = grantRootRole(ctx, v); err == nil {
					_, err = callAuth(ctx, v, pb.AuthClient.AuthEnable, &pb.AuthEnableRequest{})
				}
			}
			if err != nil {
				return err
			}
			_, err = fmt.Fprintln(v.out, "Authentication Enabled")
			return err
		}),
	}
}

// grantRootRole creates the root role if necessary and grants it to the user root.
func grantRootRole(ctx context.Context, v *invocation) error {
	roles, err := callAuth(ctx, v, pb.AuthClient.RoleList, &pb.AuthRoleListRequest{})
	if err == nil && !slices.Contains(roles.GetRoles(), auth.Root) {
		_, err = callAuth(ctx, v, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: auth.Root})
	}
	if err == nil {
		_, err = callAuth(ctx, v, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root})
	}
	return err
}

const warningUnconfined = `Warning: without authentication, enrolled hosts are not confined.
Every enrolled machine can change all keys. The agents close their sockets, so sidecars and
programs with leases there leave DNS. Their TCP ports serve only lookups, unless they have
--allow-insecure. Clients without a certificate are refused, and no machine can enroll.
To undo this, run
  muster ctl auth enable
`

func authDisableCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "disable",
		Short: "Disable authentication",
		Long: `Disable authentication, which gives full access to any client that can reach a member. Users and
roles are kept. A cluster that issues its own certificates still requires one, but every enrolled
identity gets full access.`,
		Example: `  muster ctl --user root auth disable`,
		RunE: g.runWithArgs(0, "auth disable command does not accept any arguments", func(ctx context.Context, v *invocation, _ []string) error {
			if _, err := v.open(ctx); err != nil {
				return err
			}
			enrolls := v.issuesCertificates(ctx)
			if _, err := callAuth(ctx, v, pb.AuthClient.AuthDisable, &pb.AuthDisableRequest{}); err != nil {
				return err
			}
			if enrolls {
				v.notef(warningUnconfined)
			}
			_, err := fmt.Fprintln(v.out, "Authentication Disabled")
			return err
		}),
	}
}

func authStatusCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show whether authentication is enabled",
		Long: `Show whether authentication is enabled, and the auth revision, which increases with every change to
users and roles.`,
		Example: `  muster ctl auth status`,
		RunE: g.runWithArgs(0, "auth status command does not accept any arguments", func(ctx context.Context, v *invocation, _ []string) error {
			return callAuthAndPrint(ctx, v, pb.AuthClient.AuthStatus, &pb.AuthStatusRequest{}, func(r *pb.AuthStatusResponse) result {
				return authResult{
					r, func(t *text) {
						t.printf("Authentication Status: %t\nAuthRevision: %d\n", r.GetEnabled(), r.GetAuthRevision())
					}, func(t *text) {
						t.printf("\"Enabled\" : %t\n\"AuthRevision\" : %d\n", r.GetEnabled(), r.GetAuthRevision())
					},
				}
			})
		}),
	}
}

func authCanCommand(g *globals) *cobra.Command {
	var prefix, fromKey bool
	cmd := &cobra.Command{
		Use:   "can <user name> <get|put> <key> [range_end]",
		Short: "Check whether a user may read or write keys",
		Long: `Check whether a user may read or write a key or a whole range, and show the role that allows it. The
exit code is 0 for yes and 1 for no. Use "get" to check watch access, and "put" to check del access.`,
		Example: `  muster ctl auth can alice put app/a
  muster ctl auth can alice get app/ --prefix`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) < 3 || len(args) > 4 {
				return badArgs("auth can command requires user name, get or put, and key [range_end] as its argument")
			}
			if args[1] != "get" && args[1] != "put" {
				return badArgs("invalid operation %q: use get or put", args[1])
			}
			key, end, err := permissionRange(args[2:], prefix, fromKey)
			if err != nil {
				return err
			}
			user, err := callAuth(ctx, v, pb.AuthClient.UserGet, &pb.AuthUserGetRequest{Name: args[0]})
			if err != nil {
				return err
			}
			roles := make(map[string][]*authpb.Permission)
			for _, name := range user.GetRoles() {
				if name == auth.Root {
					continue // the root role allows everything and may not exist as a stored role
				}
				r, err := callAuth(ctx, v, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: name})
				if err != nil {
					return err
				}
				roles[name] = r.GetPerm()
			}
			yes, why := explainAccess(user.GetRoles(), roles, func(a *auth.Access) error {
				if args[1] == "get" {
					return a.Read(key, end)
				}
				return a.Write(key, end)
			})
			if yes {
				_, err = termescape.Fprintf(v.out, "yes: %s\n", why)
				return err
			}
			termescape.Fprintf(v.out, "no: %s\n", why)
			return reported{auth.ErrPermissionDenied, exitError}
		}),
	}
	cmd.Flags().BoolVar(&prefix, "prefix", false, "select all keys with the prefix KEY")
	cmd.Flags().BoolVar(&fromKey, "from-key", false, "select all keys greater than or equal to KEY")
	return cmd
}

// explainAccess reports whether the named roles, alone or combined, allow an operation, and gives
// the reason. The check callback defines the operation: it returns nil if a set of permissions
// allows it.
func explainAccess(names []string, roles map[string][]*authpb.Permission, check func(*auth.Access) error) (allowed bool, reason string) {
	if slices.Contains(names, auth.Root) {
		return true, "the user has the root role, which allows everything"
	}
	var all []*authpb.Permission
	for _, name := range names {
		if check(auth.Granted(roles[name]...)) == nil {
			return true, "role " + name + " allows it"
		}
		all = append(all, roles[name]...)
	}
	list := strings.Join(names, ", ")
	switch {
	case len(names) == 0:
		return false, "the user has no role"
	case check(auth.Granted(all...)) == nil:
		return true, "roles " + list + " allow it together"
	}
	return false, "none of the user's roles allows this access: " + list
}
