package ctl

import (
	"context"
	"fmt"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func roleCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "role",
		Short: "Manage roles and their permissions",
		Long: `Manage roles and their permissions. A role gives its users read access, write access or both to a
set of keys. Any access that no role grants is denied.`,
		Example: `  muster ctl role add app
  muster ctl role grant-permission app readwrite app/ --prefix
  muster ctl role get app`,
	}
	cmd.AddCommand(roleAddCommand(g), roleDeleteCommand(g), roleGetCommand(g), roleListCommand(g), roleGrantCommand(g), roleRevokeCommand(g))
	cmd.AddCommand(roleSetCommand(g), roleHoldersCommand(g))
	return cmd
}

func roleDeleteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "delete <role name>",
		Short: "Delete a role",
		Long: `Delete a role, and name the users, identities, host groups and tokens that lose it. If a Unix user
has the role, first take it away with 'host-group withdraw'.`,
		Example: `  muster ctl role delete app`,
		RunE: g.runWithArgs(1, "role delete command requires role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			holders, _ := queryOptional(ctx, v, enrolladmin.RoleHolders, args[0])
			err := callAuthAndPrint(ctx, v, pb.AuthClient.RoleDelete, &pb.AuthRoleDeleteRequest{Role: args[0]},
				confirmation[*pb.AuthRoleDeleteResponse](fmt.Sprintf("Role %s deleted", args[0])))
			if err == nil {
				v.noteLostRole(holders)
			}
			return err
		}),
	}
}

func roleGetCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "get <role name>",
		Short:   "Show a role's permissions",
		Long:    `Show a role's permissions.`,
		Example: `  muster ctl role get app`,
		RunE: g.runWithArgs(1, "role get command requires role name as its argument", func(ctx context.Context, v *invocation, args []string) error {
			return callAuthAndPrint(ctx, v, pb.AuthClient.RoleGet, &pb.AuthRoleGetRequest{Role: args[0]},
				func(r *pb.AuthRoleGetResponse) result { return roleResult{r, args[0]} })
		}),
	}
}

func roleListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "List the roles",
		Long:    `List the roles by name.`,
		Example: `  muster ctl role list`,
		RunE: g.runWithArgs(0, "role list command requires no arguments", func(ctx context.Context, v *invocation, _ []string) error {
			return callAuthAndPrint(ctx, v, pb.AuthClient.RoleList, &pb.AuthRoleListRequest{}, nameList("Roles", (*pb.AuthRoleListResponse).GetRoles))
		}),
	}
}

func roleGrantCommand(g *globals) *cobra.Command {
	var prefix, fromKey bool
	cmd := &cobra.Command{
		Use:   "grant-permission <role name> <read|write|readwrite> <key> [endkey]",
		Short: "Grant a role access to keys",
		Long:  `Grant a role access to a key, or to the keys from key up to but not including endkey.`,
		Example: `  muster ctl role grant-permission app readwrite app/ --prefix
  muster ctl role grant-permission app read config
  # everything
  muster ctl role grant-permission backup read "" --prefix`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) < 3 {
				return badArgs("role grant command requires role name, permission type, and key [endkey] as its argument")
			}
			kind, ok := authpb.Permission_Type_value[strings.ToUpper(args[1])]
			if !ok {
				return badArgs("invalid permission type: %s", args[1])
			}
			p := &authpb.Permission{PermType: authpb.Permission_Type(kind)}
			var err error
			if p.Key, p.RangeEnd, err = permissionRange(args[2:], prefix, fromKey); err != nil {
				return err
			}
			return callAuthAndPrint(ctx, v, pb.AuthClient.RoleGrantPermission, &pb.AuthRoleGrantPermissionRequest{Name: args[0], Perm: p},
				confirmation[*pb.AuthRoleGrantPermissionResponse](fmt.Sprintf("Role %s updated", args[0])))
		}),
	}
	cmd.Flags().BoolVar(&prefix, "prefix", false, "select all keys with the prefix KEY")
	cmd.Flags().BoolVar(&fromKey, "from-key", false, "select all keys greater than or equal to KEY")
	return cmd
}

func roleRevokeCommand(g *globals) *cobra.Command {
	var prefix, fromKey bool
	cmd := &cobra.Command{
		Use:     "revoke-permission <role name> <key> [endkey]",
		Short:   "Revoke a role's access to keys",
		Long:    `Revoke a permission. The key and endkey must match the grant; part of a range cannot be revoked.`,
		Example: `  muster ctl role revoke-permission app app/ --prefix`,
		RunE: g.run(func(ctx context.Context, v *invocation, args []string) error {
			if len(args) < 2 {
				return badArgs("role revoke-permission command requires role name and key [endkey] as its argument")
			}
			key, end, err := permissionRange(args[1:], prefix, fromKey)
			if err != nil {
				return err
			}
			text := fmt.Sprintf("Permission of range [%s, %s) is revoked from role %s", args[1], end, args[0])
			switch string(end) {
			case "":
				text = fmt.Sprintf("Permission of key %s is revoked from role %s", args[1], args[0])
			case "\x00":
				text = fmt.Sprintf("Permission of range [%s, <open ended> is revoked from role %s", args[1], args[0])
			}
			return callAuthAndPrint(ctx, v, pb.AuthClient.RoleRevokePermission, &pb.AuthRoleRevokePermissionRequest{Role: args[0], Key: key, RangeEnd: end},
				confirmation[*pb.AuthRoleRevokePermissionResponse](text))
		}),
	}
	cmd.Flags().BoolVar(&prefix, "prefix", false, "select all keys with the prefix KEY")
	cmd.Flags().BoolVar(&fromKey, "from-key", false, "select all keys greater than or equal to KEY")
	return cmd
}

// permissionRange is like keyRange, but with the error messages that etcdctl uses for roles.
func permissionRange(args []string, prefix, fromKey bool) (key, end []byte, err error) {
	switch {
	case prefix && fromKey:
		return nil, nil, badArgs("--from-key and --prefix flags are mutually exclusive")
	case len(args) > 1 && prefix:
		return nil, nil, badArgs("unexpected endkey argument with --prefix flag")
	case len(args) > 1 && fromKey:
		return nil, nil, badArgs("unexpected endkey argument with --from-key flag")
	case len(args) == 1 && args[0] == "" && !prefix && !fromKey:
		return []byte{0}, nil, nil // the smallest possible key
	}
	return keyRange(args, prefix, fromKey)
}
