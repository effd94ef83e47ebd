package ctl

import (
	"slices"

	"github.com/musterhq/muster/cmd/internal/settings"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// rightsOfUnixUser returns the rights that give the lists in r to one Unix user.
func rightsOfUnixUser(v *invocation, name string, r enroll.Rights) (enroll.Rights, error) {
	u := enroll.UnixUser{Name: name, Roles: r.LocalRoles, Services: r.Services}
	switch {
	case len(r.Roles) > 0:
		return r, badArgs("--role is for the agents themselves: with --unix-user, use --local-role")
	case u.IsEmpty() && v.cmd.Name() == "grant":
		return r, badArgs("host-group grant --unix-user needs --services or --local-role")
	}
	if err := settings.CheckUnixUser(name); err != nil {
		return r, badArgs("%v", err)
	}
	err := checkNotEmpty(v.cmd.Flags(), map[string][]string{"unix-user": {name}})
	return enroll.Rights{UnixUsers: []enroll.UnixUser{u}}, err
}

// lostByUnixUsers returns the parts of the grants in old that next lacks.
func lostByUnixUsers(old, next enroll.Rights) (lost []enroll.UnixUser) {
	for _, u := range old.UnixUsers {
		kept := next.UnixGrant(u.Name)
		u.Roles, u.Services = settings.MissingFrom(u.Roles, kept.Roles), lostServices(u.Services, kept.Services)
		if !u.IsEmpty() {
			lost = append(lost, u)
		}
	}
	return lost
}

// noteKeptRoles names the Unix users that still have the local roles which their group has lost.
func (v *invocation) noteKeptRoles(group enroll.Rights, withdrawn []string) {
	for _, u := range group.UnixUsers {
		for _, role := range u.Roles {
			if slices.Contains(withdrawn, role) {
				v.notef("%s keeps its own grant of %s. To end that too, run %s.\n", u.Name, role,
					termescape.Command("muster ctl host-group withdraw %s --local-role %s --unix-user %s",
						group.Group, termescape.ShellWord(role), termescape.ShellWord(u.Name)))
			}
		}
	}
}
