package ctl

import (
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

const setHelp = `

The command is safe to repeat. It prints "created", "updated" or "unchanged", and the rights that it
adds (+) and withdraws (-). With -w json, the field "changed" says whether there is a difference.`

func roleSetCommand(g *globals) *cobra.Command {
	var purpose rolePurpose
	var read, write []string
	var r enroll.SetRequest[enroll.Role]
	cmd := &cobra.Command{
		Use:   "set <role name>",
		Short: "Create a role, or replace all of its permissions",
		Long: `Create a role, or replace all of its permissions in one step. Its holders keep it. --for, --prefix,
--services, --config and --publish are as for 'role add', and --read and --write add other prefixes.` + setHelp,
		Example: `  muster ctl role set support --for viewer --prefix docs/
  muster ctl role set shop --for app --services web --read config/ --dry-run`,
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
		if r.Want = *enroll.NewRole(args[0], role.permissions()); len(r.Want.Permissions) == 0 {
			return nil, badArgs("role set needs --for, --read or --write, or else --config or --publish")
		}
		purpose.warnOfWritableSettings(v, role.permissions())
		return set(ctx, v, enrolladmin.RoleSet, r, setResult{kind: "Role", Name: args[0]}, describeRole)
	})
	purpose.register(cmd)
	cmd.Flags().StringArrayVar(&read, "read", nil, "key `prefix` that the role may read; may be repeated")
	cmd.Flags().StringArrayVar(&write, "write", nil, "key `prefix` that the role may read and write; may be repeated")
	addSetFlags(cmd, &r)
	return cmd
}

func hostGroupSetCommand(g *globals) *cobra.Command {
	var given groupRights
	var r enroll.SetRequest[enroll.Rights]
	cmd := &cobra.Command{
		Use:   "set GROUP",
		Short: "Create a host group, or replace all of its rights",
		Long: `Create a host group, or replace its services, roles and local roles in one step. What the flags omit
is withdrawn. The group keeps its hosts and tokens.` + setHelp,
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
		done, err := set(ctx, v, enrolladmin.GroupSet, r, setResult{kind: "Host group", Name: args[0]}, describeGroup)
		isLocal := func(right string) bool { return strings.HasPrefix(right, localRole) }
		if err == nil && !r.DryRun && slices.ContainsFunc(done.Added, isLocal) {
			v.notef(warningLocalRoles)
		}
		return done, err
	})
	given.register(cmd)
	addSetFlags(cmd, &r)
	return cmd
}

func addSetFlags[T enroll.Role | enroll.Rights](cmd *cobra.Command, r *enroll.SetRequest[T]) {
	cmd.Flags().BoolVar(&r.DryRun, "dry-run", false, "show the difference, and change nothing")
	cmd.Flags().BoolVar(&r.Force, "force", false, "withdraw even a service that has instances")
}

// set sends a request, and completes done with its effect. describe returns one line for each right.
func set[T enroll.Role | enroll.Rights](
	ctx context.Context, v *invocation, m enrolladmin.Setter[T],
	r enroll.SetRequest[T], done setResult, describe func(*T) []string,
) (setResult, error) {
	response, err := callEnrollment(ctx, v, m, r)
	if err != nil {
		return done, err
	}
	done.Running = newRightsRow(enroll.Rights{Services: response.Running}).Services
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
	after := describe(&r.Want)
	done.Changed, done.Created, done.DryRun = response.Changed, response.Before == nil, r.DryRun
	done.Added, done.Withdrawn = missingFrom(after, before), missingFrom(before, after)
	return done, nil
}

// missingFrom returns the items that other lacks. The result is never nil.
func missingFrom(items, other []string) []string {
	return slices.DeleteFunc(append([]string{}, items...), func(s string) bool { return slices.Contains(other, s) })
}

const localRole = "local role "

func describeGroup(r *enroll.Rights) (rights []string) {
	row := newRightsRow(*r)
	lists := map[string][]string{"service ": row.Services, "role ": row.Roles, localRole: row.LocalRoles}
	for kind, names := range lists {
		for _, name := range names {
			rights = append(rights, kind+name)
		}
	}
	slices.Sort(rights)
	return slices.Compact(rights)
}

// setResult is the result of "role set" and "host-group set".
type setResult struct {
	kind      string
	Name      string   `json:"name"`
	Changed   bool     `json:"changed"`
	Created   bool     `json:"created"`
	DryRun    bool     `json:"dry_run"`
	Added     []string `json:"added"`
	Withdrawn []string `json:"withdrawn"`
	Running   []string `json:"running_services"`
}

func (r setResult) simple(t *text) {
	verb := "unchanged"
	if r.Created {
		verb = "created"
	} else if r.Changed {
		verb = "updated"
	}
	if r.DryRun && r.Changed {
		verb = "would be " + verb
	}
	t.printf("%s %s %s\n", r.kind, r.Name, verb)
	printEach(t, "+ %s\n", r.Added)
	printEach(t, "- %s\n", r.Withdrawn)
}

func (r setResult) fields(t *text) {
	t.printf("\"Name\" : %q\n\"Changed\" : %t\n", r.Name, r.Changed)
	t.printf("\"Created\" : %t\n\"DryRun\" : %t\n", r.Created, r.DryRun)
	printEach(t, "\"Added\" : %q\n", r.Added)
	printEach(t, "\"Withdrawn\" : %q\n", r.Withdrawn)
}
