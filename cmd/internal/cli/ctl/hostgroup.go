package ctl

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func hostGroupCommand(g *globals) *cobra.Command {
	cmd := &cobra.Command{
		Use:   "host-group",
		Short: "Manage the permissions of groups of hosts",
		Long: `Manage the permissions of groups of hosts. A group lists the services that its hosts may register,
the roles of their agents, and the local roles of their programs. A change applies to all connected
hosts within two seconds. These commands require the root role, but an auditor may list.

A program gets the local roles if it calls its host's agent without credentials, from a loopback
address or through a Unix socket.`,
		Example: `  muster ctl host-group add shop --services web
  muster ctl token create --for agent --group shop --uses 100
  muster ctl host-group grant shop --services pay --local-role shop`,
	}
	cmd.AddCommand(
		hostGroupEditCommand(g, &cobra.Command{Use: "add", Short: "Add a host group", Example: `  muster ctl host-group add shop --services web,pay`}),
		hostGroupEditCommand(g, &cobra.Command{Use: "grant", Short: "Give a group more services or roles", Example: `  muster ctl host-group grant shop --role templates`}),
		hostGroupEditCommand(g, &cobra.Command{Use: "withdraw", Short: "Take services or roles from a group", Example: `  muster ctl host-group withdraw shop --services pay`}),
		hostGroupSetCommand(g), hostGroupJoinCommand(g), hostGroupListCommand(g), hostGroupDeleteCommand(g),
	)
	return cmd
}

// hostGroupEditCommand completes the command add, grant or withdraw.
func hostGroupEditCommand(g *globals, cmd *cobra.Command) *cobra.Command {
	var given groupRights
	verb := cmd.Name()
	cmd.Use += " GROUP"
	cmd.RunE = g.runForResult(hostGroupsResult{}, func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
		if len(args) != 1 {
			return nil, badArgs("host-group %s needs one argument, the group's name", verb)
		}
		r, err := given.parse(v)
		if err != nil {
			return nil, err
		}
		c := enroll.GroupChange{Name: args[0], Create: verb == "add", Grant: r}
		switch {
		case verb != "add" && len(r.Services)+len(r.Roles)+len(r.LocalRoles) == 0:
			return nil, badArgs("host-group %s needs --services, --role or --local-role", verb)
		case verb == "withdraw":
			c.Grant, c.Withdraw = enroll.Rights{}, r
			if err := v.checkWithdrawal(ctx, c); err != nil {
				return nil, err
			}
		}
		group, err := callEnrollment(ctx, v, enrolladmin.GroupChange, c)
		if err == nil && len(c.Grant.LocalRoles) > 0 {
			v.notef(warningLocalRoles)
		}
		return v.listed(newHostGroupsResult(group), ""), err
	})
	given.register(cmd)
	return cmd
}

const warningLocalRoles = "Warning: every program and user on these hosts now has the local roles. " +
	"So do the clients of a proxy or tunnel that runs there and leads to the agent.\n"

// groupRights holds the flags that list a group's rights.
type groupRights enroll.Rights

func (given *groupRights) parse(v *invocation) (r enroll.Rights, err error) {
	r = enroll.Rights(*given)
	lists := map[string][]string{"services": r.Services, "role": r.Roles, "local-role": r.LocalRoles}
	if err := checkNotEmpty(v.cmd.Flags(), lists); err != nil {
		return r, err
	}
	r.Services, err = parseServices(r.Services)
	return r, err
}

func (given *groupRights) register(cmd *cobra.Command) {
	f := cmd.Flags()
	f.StringSliceVar(&given.Services, "services", nil, "services that the hosts may register: "+serviceForms+"; * means all")
	f.StringSliceVar(&given.Roles, "role", nil, "role of the agents themselves, as for templates that read keys; may be repeated")
	f.StringSliceVar(&given.LocalRoles, "local-role", nil, "role of the programs that call their agent without credentials; may be repeated")
}

// checkNotEmpty rejects a flag that was given an empty value. An unset shell variable must not select
// the default, which may be every name or service.
func checkNotEmpty(flags *pflag.FlagSet, values map[string][]string) error {
	for _, name := range slices.Sorted(maps.Keys(values)) {
		if flags.Changed(name) && (len(values[name]) == 0 || slices.Contains(values[name], "")) {
			return &failure{code: exitArgs, text: "--" + name + " is empty", hint: "if the value comes from a shell variable, check that the variable is set"}
		}
	}
	return nil
}

// checkWithdrawal returns an error unless the group lists all that c withdraws, and would no longer
// allow it. A mistyped name must not look like a success.
func (v *invocation) checkWithdrawal(ctx context.Context, c enroll.GroupChange) error {
	groups, err := callEnrollment(ctx, v, enrolladmin.GroupList, enroll.Empty{})
	i := slices.IndexFunc(groups, func(g enroll.GroupInfo) bool { return g.Group == c.Name })
	if i < 0 {
		return err // the member explains a missing group
	}
	has := groups[i].Rights
	kept := slices.DeleteFunc(slices.Clone(has.Services), func(s string) bool { return slices.Contains(c.Withdraw.Services, s) })
	hint := "the group has " + newRightsRow(has).summary()
	if missing := lostRights(c.Withdraw, has); missing != "" {
		return &failure{code: exitError, text: fmt.Sprintf("the group %s does not have %s", c.Name, missing), hint: hint}
	}
	if slices.ContainsFunc(c.Withdraw.Services, func(s string) bool { return enroll.AllowsService(kept, s) }) {
		return &failure{code: exitError, text: "a pattern with * would still allow these services: withdraw it too, and grant the services to keep", hint: hint}
	}
	return nil
}

// lostRights describes the rights in old that next lacks. It returns "" if there are none.
func lostRights(old, next enroll.Rights) string {
	lost := enroll.Rights{Roles: settings.MissingFrom(old.Roles, next.Roles)}
	lost.LocalRoles = settings.MissingFrom(old.LocalRoles, next.LocalRoles)
	isKept := func(s string) bool { return enroll.AllowsService(next.Services, s) }
	lost.Services = slices.DeleteFunc(slices.Clone(old.Services), isKept)
	return strings.TrimPrefix(newRightsRow(lost).summary(), "-")
}

func hostGroupListCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "list",
		Short: "List the host groups",
		Long: `List the host groups: name, number of hosts and permissions. 'identity list' shows each host's
group.`,
		Example: `  muster ctl host-group list`,
		Args:    noArgs(g),
		RunE: g.runForResult(hostGroupsResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			groups, err := callEnrollment(ctx, v, enrolladmin.GroupList, enroll.Empty{})
			const ifEmpty = "No host groups. Add one with 'muster ctl host-group add GROUP'."
			return v.listed(newHostGroupsResult(groups...), ifEmpty), err
		}),
	}
}

func hostGroupDeleteCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:     "delete GROUP",
		Short:   "Delete a group that has no hosts and no usable tokens",
		Example: `  muster ctl host-group delete shop`,
		RunE: g.runForResult(changesResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) != 1 {
				return nil, badArgs("host-group delete needs one argument, the group's name")
			}
			_, err := callEnrollment(ctx, v, enrolladmin.GroupChange, enroll.GroupChange{Name: args[0], Delete: true})
			return changesResult{Changes: []changeLine{{args[0], "deleted"}}}, err
		}),
	}
}
