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
	"github.com/musterhq/muster/internal/termescape"
)

func authCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "auth",
		Short: "Turn users on and off, and ask who may do what",
		Long:  `Turn users on and off, and ask who may do what. While they are off, everybody who reaches a member may do everything.`,
		Example: `  # a cluster with users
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
		Short:   "Turn users on",
		Long:    `Turn users on. There must be a user root; he is granted the role root if he lacks it.`,
		Example: `  muster ctl auth enable`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 0 {
				return badArgs("auth enable command does not accept any arguments")
			}
			_, err := callAuth(ctx, v, pb.AuthClient.AuthEnable, &pb.AuthEnableRequest{})
			if isEtcdError(err, rpctypes.ErrGRPCRootRoleNotExist) {
				if err = giveRoot(ctx, v); err == nil {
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

// giveRoot makes the role root, unless it is there, and grants it to the user root.
func giveRoot(ctx context.Context, v *invocation) error {
	roles, err := callAuth(ctx, v, pb.AuthClient.RoleList, &pb.AuthRoleListRequest{})
	if err == nil && !slices.Contains(roles.GetRoles(), auth.Root) {
		_, err = callAuth(ctx, v, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: auth.Root})
	}
	if err == nil {
		_, err = callAuth(ctx, v, pb.AuthClient.UserGrantRole, &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root})
	}
	return err
}

func authDisableCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "disable",
		Short:   "Turn users off",
		Long:    `Turn users off: everybody who reaches a member may do everything. Users and roles stay for when they are turned on again.`,
		Example: `  muster ctl --user root auth disable`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 0 {
				return badArgs("auth disable command does not accept any arguments")
			}
			if _, err := callAuth(ctx, v, pb.AuthClient.AuthDisable, &pb.AuthDisableRequest{}); err != nil {
				return err
			}
			_, err := fmt.Fprintln(v.out, "Authentication Disabled")
			return err
		}),
	}
}

func authStatusCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "status",
		Short:   "Tell whether users are on",
		Long:    `Tell whether users are on, and the revision of users and roles, which rises with each change.`,
		Example: `  muster ctl auth status`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) != 0 {
				return badArgs("auth status command does not accept any arguments")
			}
			return askAuth(ctx, v, pb.AuthClient.AuthStatus, &pb.AuthStatusRequest{}, func(r *pb.AuthStatusResponse) result {
				return authAnswer{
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
		Short: "Tell whether a user may read or write keys, and by which role",
		Long: `Tell whether a user may read or write a key, or all of a range, and by which role. It ends with exit code 0 for yes and 1
for no. "get" stands for watch as well, "put" for del.`,
		Example: `  muster ctl auth can alice put app/a
  muster ctl auth can alice get app/ --prefix`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) < 3 || len(args) > 4 {
				return badArgs("auth can command requires user name, get or put, and key [range_end] as its argument")
			}
			if args[1] != "get" && args[1] != "put" {
				return badArgs("%q is neither get nor put", args[1])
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
					continue // it need not have been added, and opens everything
				}
				r, err := callAuth(ctx, v, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: name})
				if err != nil {
					return err
				}
				roles[name] = r.GetPerm()
			}
			yes, why := judge(user.GetRoles(), roles, func(a *auth.Access) error {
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
	cmd.Flags().BoolVar(&prefix, "prefix", false, "all keys that begin with KEY")
	cmd.Flags().BoolVar(&fromKey, "from-key", false, "all keys from KEY on")
	return cmd
}

// judge finds the role that opens a range, or says that only all together do.
func judge(names []string, roles map[string][]*authpb.Permission, asked func(*auth.Access) error) (yes bool, why string) {
	if slices.Contains(names, auth.Root) {
		return true, "role root opens everything"
	}
	var all []*authpb.Permission
	for _, name := range names {
		if asked(auth.Granted(roles[name]...)) == nil {
			return true, "role " + name + " opens it"
		}
		all = append(all, roles[name]...)
	}
	list := strings.Join(names, ", ")
	switch {
	case len(names) == 0:
		return false, "the user has no role"
	case asked(auth.Granted(all...)) == nil:
		return true, "roles " + list + " open it together"
	}
	return false, "no role of the user opens it: " + list
}
