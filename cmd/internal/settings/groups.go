package settings

import (
	"cmp"
	"context"
	"slices"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
)

func parseGroup(f yamlfile.Field) (string, enroll.Rights, error) {
	var e struct {
		Services   []string `yaml:"services"`
		Roles      []string `yaml:"role"`
		LocalRoles []string `yaml:"local-role"`

		UnixUsers map[string]unixUserEntry `yaml:"unix-users"`
	}
	if err := cmp.Or(f.Decode(&e), requireTexts(f)); err != nil {
		return f.Name, enroll.Rights{}, err
	}
	services, err := ParseServices(e.Services)
	g := enroll.Rights{Group: f.Name, Services: services, Roles: e.Roles, LocalRoles: e.LocalRoles}
	if err != nil {
		return f.Name, g, err
	}

	users, _ := f.Field("unix-users")
	g.UnixUsers, err = parseUnixUsers(users, e.UnixUsers)
	for _, u := range g.UnixUsers {
		g.Services = simplifyServices(union(g.Services, u.Services)) // as the members do
	}
	return f.Name, g, err
}

func printGroup(g enroll.Rights) string {
	var f fields
	f.addList("services", ServiceNames(g.Services))
	f.addList("role", g.Roles)
	f.addList("local-role", g.LocalRoles)
	if len(g.UnixUsers) > 0 {
		f = append(f, "unix-users:")
	}
	for _, u := range g.UnixUsers {
		f.add("  "+scalar(u.Name), printUnixUser(u))
	}
	return f.block()
}

// LocalRole begins the description of a group's local role.
const LocalRole = "local role "

// DescribeGroup returns a line such as "service web" for each right of a group.
func DescribeGroup(g *enroll.Rights) []string {
	lines := union(label("service ", ServiceNames(g.Services)), label("role ", g.Roles), label(LocalRole, g.LocalRoles))
	for _, u := range g.UnixUsers {
		rights := DescribeGroup(&enroll.Rights{Services: u.Services, LocalRoles: u.Roles})
		lines = append(lines, label("Unix user "+u.Name+": ", rights)...)
	}
	return lines
}

// rolesOf returns the roles of a group's agents and of all its programs.
func rolesOf(g enroll.Rights) []string {
	roles := slices.Concat(g.Roles, g.LocalRoles)
	for _, u := range g.UnixUsers {
		roles = append(roles, u.Roles...)
	}
	return union(roles)
}

func label(kind string, names []string) (lines []string) {
	for _, name := range names {
		lines = append(lines, kind+name)
	}
	return lines
}

func (p *rightsPlanner) planGroups() {
	for _, name := range sortedKeys(p.want.groups) {
		p.planGroup(object{Groups, name}, p.want.groups[name])
	}
	for _, name := range unlisted(p.have.groups, p.want.groups) {
		if o, have := (object{Groups, name}), p.have.groups[name]; p.prune(o.deletion(DescribeGroup(&have))) {
			p.deleteGroup(o)
		}
	}
}

func (p *rightsPlanner) planGroup(o object, want enroll.Rights) {
	have, exists := p.have.groups[o.name]
	d := Compare(exists, DescribeGroup(&have), DescribeGroup(&want))
	if !p.change(o, d) {
		return
	}
	if len(have.UnixUsers) > 0 && want.UnixUsers == nil {
		want.UnixUsers = []enroll.UnixUser{} // nil would keep them, but is all that older members accept
	}
	p.after.groups[o.name] = want

	both := enroll.Rights{
		Group: o.name, Services: union(have.Services, want.Services),
		Roles: union(have.Roles, want.Roles), LocalRoles: union(have.LocalRoles, want.LocalRoles),
		UnixUsers: uniteUnixUsers(have, want),
	}
	create := func(g enroll.Rights) auth.Change {
		return auth.Change{Group: &enroll.GroupChange{Name: o.name, Create: true, Grant: g}}
	}
	p.reject(o, cmp.Or(p.checkRoles(rolesOf(want)), p.checkChanges(create(want), create(both))))

	grant, revoke := p.phasesFor(d, rolesOf(have), rolesOf(want))
	if d.Created || len(d.Added) > 0 {
		p.addStep(grant, o, setRights(p.Cluster, enrolladmin.GroupSet, both))
	}
	if len(d.Withdrawn) > 0 {
		p.addStep(revoke, o, setRights(p.Cluster, enrolladmin.GroupSet, want))
	}
}

func (p *rightsPlanner) deleteGroup(o object) {
	if p.have.hosts[o.name] > 0 {
		p.refusef("the host group %s cannot be pruned while it has hosts: "+
			"list it, or move them with 'muster ctl host-group join'", o.name)
	}
	for _, t := range p.have.tokens {
		if t.Group == o.name {
			p.refusef("the host group %s cannot be pruned while it has a token: "+
				"list it, or run 'muster ctl token revoke %s'", o.name, t.ID)
		}
	}

	delete(p.after.groups, o.name)
	p.addStep(revokeRoles, o, func(ctx context.Context) error {
		_, err := callAdmin(ctx, p.Cluster, enrolladmin.GroupChange, enroll.GroupChange{Name: o.name, Delete: true})
		return ignore(err, "does not exist")
	})
}
