package ctl

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func roleHoldersCommand(g *globals) *cobra.Command {
	return &cobra.Command{
		Use:   "holders [role name]",
		Short: "List everyone who has a role, and how",
		Long: `List the users, identities, host groups and tokens that have the role, or any role. The last column
names the group from which a host or token has it. Local roles are those of a host's programs.
Without a role, a group's line also has the services of its Unix users.`,
		Example: `  muster ctl role holders root
  muster ctl role holders`,
		RunE: g.runForResult(holdersResult{}, func(ctx context.Context, v *invocation, args []string) (result, error) {
			if len(args) > 1 {
				return nil, badArgs("role holders takes at most one argument, the role's name")
			}
			holders, err := callEnrollment(ctx, v, enrolladmin.RoleHolders, cmp.Or(args...))
			const ifEmpty = "No holders. Add one with 'muster ctl user grant-role USER ROLE'."
			return v.listed(holdersResult{holders}, ifEmpty), err
		}),
	}
}

// noteLostRole names the former holders of a deleted role. A group stands for its hosts and tokens.
func (v *invocation) noteLostRole(holders []enroll.Holder) {
	holders = slices.DeleteFunc(holders, func(h enroll.Holder) bool { return h.Group != "" })
	if len(holders) == 0 {
		return
	}
	v.notef("Warning: these have lost the role, and would not get a new one of the same name:\n")
	_, rows := holdersResult{holders}.table()
	for _, row := range rows {
		v.notef("  %s\n", strings.Join(row[:3], ", "))
	}
	v.notef("'user grant-role' and 'host-group grant' give a role back. 'role set' keeps a role's holders.\n")
}

// nameHolders returns the first few holders of a role. A group stands for its hosts and tokens.
func nameHolders(holders []enroll.Holder) string {
	var names []string
	for _, h := range holders {
		if h.Group == "" {
			names = append(names, h.Kind+" "+h.Name)
		}
	}
	return abridgeNames(names)
}

// holdersResult is the result of "role holders".
type holdersResult struct {
	Holders []enroll.Holder `json:"holders"`
}

func (r holdersResult) simple(t *text) { t.list(r) }

func (r holdersResult) fields(t *text) {
	for _, h := range r.Holders {
		t.printf("\"Kind\" : %q\n\"Name\" : %q\n", h.Kind, h.Name)
		row := rolesOfHolder(h)
		row.Group = h.Group
		row.printFields(t)
		t.printf("\n")
	}
}

func (r holdersResult) table() (header []string, rows [][]string) {
	for _, h := range r.Holders {
		rows = append(rows, []string{h.Kind, h.Name, rolesOfHolder(h).summary(), rightsRow{Group: h.Group}.summary()})
	}
	return []string{"kind", "name", "roles", "through"}, rows
}

func rolesOfHolder(h enroll.Holder) rightsRow {
	return newRightsRow(enroll.Rights{Roles: h.Roles, LocalRoles: h.LocalRoles, UnixUsers: h.UnixUsers})
}
