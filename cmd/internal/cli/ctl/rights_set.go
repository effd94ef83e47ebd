package ctl

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

const setHelp = `

The command is safe to repeat. It prints "created", "updated" or "unchanged", and the permissions
that it adds (+) and withdraws (-). With -w json, the field "changed" says whether there is a
difference.`

func roleSetCommand(g *globals) *cobra.Command {
	var purpose rolePurpose
	var read, write []string
	var keep bool
	var r enroll.SetRequest[enroll.Role]
	cmd := &cobra.Command{
		Use:   "set <role name>",
		Short: "Create a role, or replace all of its permissions",
		Long: `Create a role, or replace all of its permissions in one step. The users and identities that have the
role keep it. --for, --prefix, --services, --config and --publish are as for 'role add', and --read
and --write add other prefixes. With --keep, the role also keeps the permissions that it has.` + setHelp,
		Example: `  muster ctl role set support --for viewer --prefix docs/
  muster ctl role set shop --for app --services web --read config/ --dry-run
  muster ctl role set shop --keep --config settings/`,
	}
	cmd.RunE = g.runForResult(setResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
		if len(args) != 1 {
			return nil, badArgs("role set needs one argument, the role's name")
		}
		if err := checkNotEmpty(v.cmd.Flags(), map[string][]string{"read": read, "write": write}); err != nil {
			return nil, err
		}
		role, err := purpose.role(v, args[0])
		if err != nil {
			return nil, err
		}
		role.read, role.write = slices.Concat(role.read, read), slices.Concat(role.write, write)
		want := role.permissions()
		if len(want) == 0 {
			return nil, badArgs("role set needs --for, --read or --write, or else --config or --publish")
		}
		if keep {
			if want, err = v.withStoredRights(ctx, args[0], want); err != nil {
				return nil, err
			}
		}
		r.Want = *enroll.NewRole(args[0], want)
		purpose.warnOfWritableSettings(v, want)
		return set(ctx, v, enrolladmin.RoleSet, r, "Role", args[0], settings.DescribeRole)
	})
	purpose.register(cmd)
	cmd.Flags().StringArrayVar(&read, "read", nil, "key `prefix` that the role may read; may be repeated")
	cmd.Flags().StringArrayVar(&write, "write", nil, "key `prefix` that the role may read and write; may be repeated")
	cmd.Flags().BoolVar(&keep, "keep", false, "add to the role's permissions instead of replacing them")
	addSetFlags(cmd, &r)
	return cmd
}

// withStoredRights returns rights together with those that the role has, if it exists.
func (v *invocation) withStoredRights(
	ctx context.Context, role string, rights []*authpb.Permission,
) ([]*authpb.Permission, error) {
	ctx, client, err := v.openLimited(ctx)
	if err != nil {
		return nil, err
	}
	stored, err := storedRole(ctx, pb.NewAuthClient(client.Conn()), role)
	return settings.UniteRights(stored.GetPerm(), rights), err
}

func hostGroupSetCommand(g *globals) *cobra.Command {
	var given groupRights
	var r enroll.SetRequest[enroll.Rights]
	cmd := &cobra.Command{
		Use:   "set GROUP",
		Short: "Create a host group, or replace all of its permissions",
		Long: `Create a host group, or replace its services, roles and local roles in one step. What the flags omit
is withdrawn. The group keeps its hosts and tokens, and the grants and services of its Unix users.` + setHelp,
		Example: `  muster ctl host-group set shop --services web,pay --local-role shop`,
	}
	cmd.RunE = g.runForResult(setResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
		var err error
		if len(args) != 1 {
			return nil, badArgs("host-group set needs one argument, the group's name")
		}
		if r.Want, err = given.parse(v); err != nil {
			return nil, err
		}
		r.Want.Group = args[0]
		done, err := set(ctx, v, enrolladmin.GroupSet, r, "Host group", args[0], settings.DescribeGroup)
		if err == nil && !r.DryRun && slices.ContainsFunc(done.Added, isLocalRole) {
			v.notef(warningLocalRoles)
		}
		return done, err
	})
	given.register(cmd)
	addSetFlags(cmd, &r)
	return cmd
}

func addSetFlags[T enroll.Role | enroll.Rights](cmd *cobra.Command, r *enroll.SetRequest[T]) {
	addDryRunFlag(cmd, &r.DryRun)
	cmd.Flags().BoolVar(&r.Force, "force", false, "withdraw even a service that has instances")
}

// set sends a request, and returns its effect. describe returns one line for each right.
func set[T enroll.Role | enroll.Rights](
	ctx context.Context, v *invocation, m enrolladmin.Setter[T],
	r enroll.SetRequest[T], kind, name string, describe func(*T) []string,
) (setResult, error) {
	done := setResult{Name: name, subject: kind + " " + name}
	response, err := callEnrollment(ctx, v, m, r)
	if err != nil {
		return done, err
	}
	done.Running = settings.ServiceNames(response.Running)
	if len(done.Running) > 0 && !r.Force {
		text := "this would withdraw services that have instances: " + strings.Join(done.Running, ", ")
		if !r.DryRun {
			return done, &failure{code: exitError, text: text, hint: "stop them first, or add --force"}
		}
		v.notef("Warning: %s. That needs --force.\n", text)
	}

	var before []string
	if response.Before != nil {
		before = describe(response.Before)
	}
	done.Difference = settings.Compare(response.Before != nil, before, describe(cmp.Or(response.After, &r.Want)))
	done.Changed, done.DryRun = response.Changed, r.DryRun
	return done, nil
}

func isLocalRole(right string) bool { return strings.HasPrefix(right, settings.LocalRole) }
