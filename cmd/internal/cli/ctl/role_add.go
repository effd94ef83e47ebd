package ctl

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func roleAddCommand(g *globals) *cobra.Command {
	var add roleAddition
	cmd := &cobra.Command{
		Use:   "add <role name>",
		Short: "Add a role",
		Long: `Add a role with no permissions, or with those for a usual purpose:

  --for app       look up all services, register the --services, and use the
                  keys, locks and queues under --prefix (default: ROLE/)
  --for viewer    read all keys, or only the registry and those under --prefix,
                  with their rollouts
  --for metrics   look up all services, as a scraper does to find its targets
  --for operator  diagnose, drain and resume services and hosts, and forget
                  vanished services
  --for auditor   list everyone's permissions, and run 'settings', and 'apply'
                  without --yes

These grants for 'config publish' work with or without --for:

  --config PREFIX   read the values under PREFIX, and try their candidates
  --publish PREFIX  write and publish those values, as a CI job does, and
                    look up all services

The result is an ordinary role with exactly these permissions. With these flags, the command prints
"created", "changed" or "unchanged". It fails if the role already has any other permission, as after
'role grant-permission', or if it would add permissions to a role that is already assigned. A script
that extends the role later can use 'role set --keep', which is safe to repeat.`,
		Example: `  muster ctl role add app
  muster ctl role add shop --for app --prefix shop/ --services web,pay
  muster ctl role add support --for viewer
  muster ctl role add on-call --for operator
  muster ctl role add ci --publish settings/`,
	}
	const usage = "role add command requires role name as its argument"
	cmd.PreRun = func(cmd *cobra.Command, _ []string) {
		add.flags = slices.Concat(typedFlags(cmd.LocalFlags()), typedFlags(cmd.InheritedFlags()))
	}
	cmd.RunE = g.runWithArgs(1, usage, func(ctx context.Context, v *invocation, args []string) error {
		role, err := add.role(v, args[0])
		if err != nil {
			return err
		}
		if len(role.permissions()) > 0 {
			return add.run(ctx, v, role)
		}
		return callAuthAndPrint(ctx, v, pb.AuthClient.RoleAdd, &pb.AuthRoleAddRequest{Name: args[0]},
			confirmation[*pb.AuthRoleAddResponse](fmt.Sprintf("Role %s created", args[0])))
	})
	add.register(cmd)
	return cmd
}

// A roleAddition is a run of "role add" with rights. It uses etcd's API, so that it can also create
// a role in etcd.
type roleAddition struct {
	rolePurpose
	flags []typedFlag
}

func (a *roleAddition) run(ctx context.Context, v *invocation, role prefixRole) error {
	if role.name == rootRole {
		return badArgs("the role root always has all rights: choose another name")
	}
	if err := checkFormat(v.g.format, confirmation[*pb.AuthRoleAddResponse]("")(nil)); err != nil {
		return err
	}
	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return err
	}

	auth := pb.NewAuthClient(client.Conn())
	before, err := storedRole(ctx, auth, role.name)
	if err != nil {
		return err
	}
	effect := settings.CompareRoles(before, role.permissions())
	if effect.Changed {
		if err := a.checkChange(ctx, v, role.name, before, role.permissions()); err != nil {
			return err
		}
		if err := grantExactly(ctx, auth, role); err != nil {
			return err
		}
	}

	v.noteRights(role.name, role.permissions())
	a.warnOfWritableSettings(v, role.permissions())
	return printAddedRole(v, role.name, effect)
}

// checkChange returns an error if the role exists, and would have to lose a right or has holders.
// Whoever picks a name that is taken must not change what others may do.
func (a *roleAddition) checkChange(
	ctx context.Context, v *invocation, name string, before *pb.AuthRoleGetResponse, want []*authpb.Permission,
) error {
	if before == nil {
		return nil
	}
	holders, err := callEnrollment(ctx, v, enrolladmin.RoleHolders, name)
	if err != nil {
		return wrapFailure(exitError, "the role exists with other rights, and its holders cannot be listed: %s", err)
	}
	if len(holders) == 0 && settings.CoversRights(want, before.Perm) {
		return nil
	}

	v.noteRights(name, before.Perm)
	v.notef("Holders: %s\n", cmp.Or(nameHolders(holders), "none"))
	v.notef("To replace its rights, which withdraws %s:\n  %s\n",
		uncoveredRights(before.Perm, want), a.setCommand(v, name))
	v.notef("To keep them, and add the new ones:\n  %s\n", a.setCommand(v, name, "--keep"))
	return &failure{
		code: exitError, text: fmt.Sprintf("the role %s exists with other rights, and was left as it is", name),
		hint: "run one of the commands above, or choose another name",
	}
}

// uncoveredRights names the permissions in before that after does not cover.
func uncoveredRights(before, after []*authpb.Permission) string {
	lost := slices.DeleteFunc(slices.Clone(before), func(p *authpb.Permission) bool {
		return settings.CoversRights(after, []*authpb.Permission{p})
	})
	if len(lost) == 0 {
		return "nothing"
	}
	return `"` + strings.Join(settings.CompareRoles(nil, lost).Added, `", "`) + `"`
}

// setCommand returns a "role set" that has the running command's rights, and connects as it does.
func (a *roleAddition) setCommand(v *invocation, name string, extra ...string) string {
	words := extra
	for _, f := range a.flags {
		words = append(words, f.words)
	}
	return v.cmd.Parent().CommandPath() + " set " + termescape.WithFlags(termescape.ShellArgs(name), words...)
}

// grantExactly creates the missing parts of a role, and fails if it then has any other right.
func grantExactly(ctx context.Context, auth pb.AuthClient, role prefixRole) error {
	if _, err := role.createRole(ctx, auth); err != nil {
		return err
	}
	after, err := storedRole(ctx, auth, role.name)
	if err == nil && settings.CompareRoles(after, role.permissions()).Changed {
		return fmt.Errorf("another command changed the role %s at the same time: see 'role get'", role.name)
	}
	return err
}

// storedRole returns a role's permissions, or nil if the role does not exist.
func storedRole(ctx context.Context, auth pb.AuthClient, name string) (*pb.AuthRoleGetResponse, error) {
	role, err := auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
	if isEtcdError(err, rpctypes.ErrGRPCRoleNotFound) {
		return nil, nil
	}
	return role, err
}

func (v *invocation) noteRights(role string, permissions []*authpb.Permission) {
	rights := settings.CompareRoles(nil, permissions).Added
	if len(rights) == 0 {
		v.notef("Role %s has no rights.\n", role)
		return
	}
	v.notef("Role %s may:\n", role)
	for _, right := range rights {
		v.notef("  %s\n", right)
	}
}

func printAddedRole(v *invocation, name string, d settings.Difference) error {
	verb := "unchanged"
	if d.Created {
		verb = "created"
	} else if d.Changed {
		verb = "changed"
	}
	if v.g.format == "json" || v.g.format == "fields" {
		return v.print(setResult{Name: name, Difference: d, Running: []string{}})
	}
	return v.print(confirmation[*pb.AuthRoleAddResponse]("Role " + name + " " + verb)(&pb.AuthRoleAddResponse{}))
}
