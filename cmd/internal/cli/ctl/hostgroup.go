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

With --unix-user, a grant gives services and local roles to one Unix user, whose programs call the
agent's socket. Without it, a program gets the local roles if it calls one of the agent's other
addresses without credentials, from a loopback address or through a Unix socket.`,
		Example: `  muster ctl host-group add shop --services web
  muster ctl token create --for agent --group shop --uses 100
  muster ctl host-group grant shop --services pay --unix-user www-data`,
	}
	cmd.AddCommand(
		hostGroupEditCommand(g, &cobra.Command{Use: "add", Short: "Add a host group", Example: `  muster ctl host-group add shop --services web,pay`}),
		hostGroupEditCommand(g, &cobra.Command{
			Use: "grant", Short: "Give a group more services or roles",
			Long: `Give a group more services or roles. With --unix-user, that user's programs get the services and
local roles on each host of the group. A service lets them register it and look up all services. It
is also added to the group's services.`,
			Example: `  muster ctl host-group grant shop --services web --unix-user www-data
  muster ctl host-group grant shop --local-role jobs --unix-user cron
  muster ctl host-group grant shop --role templates`,
		}),
		hostGroupEditCommand(g, &cobra.Command{
			Use: "withdraw", Short: "Take services or roles from a group",
			Long: `Take services or roles from a group. Its Unix users lose those services too, but keep the local roles
that were granted to them. With --unix-user, only that user loses the services and local roles, or
everything if none is given.`,
			Example: `  muster ctl host-group withdraw shop --services pay
  muster ctl host-group withdraw shop --unix-user cron`,
		}),
		hostGroupSetCommand(g), hostGroupJoinCommand(g), hostGroupListCommand(g), hostGroupDeleteCommand(g),
	)
	return cmd
}

// hostGroupEditCommand completes the command add, grant or withdraw.
func hostGroupEditCommand(g *globals, cmd *cobra.Command) *cobra.Command {
	var given groupRights
	var unixUser string
	verb := cmd.Name()
	cmd.Use += " GROUP"
	cmd.RunE = g.runForResult(hostGroupsResult{}, func(ctx context.Context, v *invocation, args []string) (_ result, err error) {
		if len(args) != 1 {
			return nil, badArgs("host-group %s needs one argument, the group's name", verb)
		}
		r, err := given.parse(v)
		if err == nil && v.cmd.Flags().Changed("unix-user") {
			r, err = rightsOfUnixUser(v, unixUser, r)
		}
		if err != nil {
			return nil, err
		}
		c := enroll.GroupChange{Name: args[0], Create: verb == "add", Grant: r}
		switch {
		case verb != "add" && len(r.Services)+len(r.Roles)+len(r.LocalRoles)+len(r.UnixUsers) == 0:
			return nil, badArgs("host-group %s needs --services, --role or --local-role", verb)
		case verb == "withdraw":
			c.Grant, c.Withdraw = enroll.Rights{}, r
			if err := v.checkWithdrawal(ctx, c); err != nil {
				return nil, err
			}
		}
		group, err := callEnrollment(ctx, v, enrolladmin.GroupChange, c)
		switch {
		case err != nil:
			return nil, err
		case len(c.Grant.UnixUsers) > 0 && group.UnixUser(unixUser) == nil: // an older member ignores the field
			return nil, &failure{code: exitError, text: settings.ErrNoUnixUsers.Error()}
		case len(c.Grant.LocalRoles) > 0:
			v.notef(warningLocalRoles)
		}
		v.noteKeptRoles(group.Rights, c.Withdraw.LocalRoles)
		return v.listed(newHostGroupsResult(group), ""), nil
	})
	given.register(cmd)
	if verb != "add" {
		cmd.Flags().StringVar(&unixUser, "unix-user", "",
			"the Unix `user` that --services and --local-role apply to: its name, or its number if it has no name")
	}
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
	kept, withdrawn := settings.MissingFrom(has.Services, c.Withdraw.Services), c.Withdraw.Services
	hint := "the group has " + newRightsRow(has).summary()
	for _, u := range c.Withdraw.UnixUsers {
		held := has.UnixUser(u.Name)
		if held == nil {
			text := fmt.Sprintf("the group %s has no grant for the Unix user %s", c.Name, u.Name)
			return &failure{code: exitError, text: text, hint: hint}
		}
		kept, withdrawn = settings.MissingFrom(held.Services, u.Services), u.Services
	}
	if missing := lostRights(c.Withdraw, has); missing != "" {
		return &failure{code: exitError, text: fmt.Sprintf("the group %s does not have %s", c.Name, missing), hint: hint}
	}
	if slices.ContainsFunc(withdrawn, func(s string) bool { return enroll.AllowsService(kept, s) }) {
		return &failure{code: exitError, text: "a pattern with * would still allow these services: withdraw it too, and grant the services to keep", hint: hint}
	}
	return nil
}

// lostRights describes the rights in old that next lacks. It returns "" if there are none.
func lostRights(old, next enroll.Rights) string {
	lost := enroll.Rights{Roles: settings.MissingFrom(old.Roles, next.Roles)}
	lost.LocalRoles = settings.MissingFrom(old.LocalRoles, next.LocalRoles)
	lost.Services, lost.UnixUsers = lostServices(old.Services, next.Services), lostByUnixUsers(old, next)
	return strings.TrimPrefix(newRightsRow(lost).summary(), "-")
}

// lostServices returns the patterns in old that next does not cover.
func lostServices(old, next []string) []string {
	return slices.DeleteFunc(slices.Clone(old), func(s string) bool { return enroll.AllowsService(next, s) })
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
