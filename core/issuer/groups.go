package issuer

import (
	"context"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func listGroups(_ context.Context, v *machine.View, _ enroll.Empty) ([]enroll.GroupInfo, error) {
	groups, hosts := []enroll.GroupInfo{}, countHosts(v.Auth)
	for _, g := range v.Auth.Groups() {
		groups = append(groups, enroll.GroupInfo{Rights: *g, Hosts: hosts[g.Group]})
	}
	return groups, nil
}

// countHosts returns the number of active identities in each group.
func countHosts(s *auth.State) map[string]int {
	hosts := map[string]int{}
	for _, id := range s.Identities() {
		if id.IsActive() {
			hosts[id.Group]++
		}
	}
	return hosts
}

func (i *Issuer) changeGroup(ctx context.Context, _ *machine.View, c enroll.GroupChange) (enroll.GroupInfo, error) {
	if err := i.propose(ctx, access.From(ctx), &auth.Change{Group: &c}); err != nil {
		return enroll.GroupInfo{}, err
	}
	s := i.node.View().Auth
	g := enroll.GroupInfo{Rights: s.Resolve(enroll.Rights{Group: c.Name}), Hosts: countHosts(s)[c.Name]}
	i.auditChange(ctx, "changed a host group", &auth.Change{Group: &c},
		"services", g.Services, "roles", g.Roles, "local-roles", g.LocalRoles, "unix-users", g.UnixUsers)
	return g, nil
}
