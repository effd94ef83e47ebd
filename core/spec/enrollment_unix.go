package spec

import (
	"regexp"
	"slices"
)

// This file specifies feature level 7: the grants of a group's Unix users.

var unixNameSyntax = regexp.MustCompile(`^[^:, \x00-\x1f\x7f-\x{9f}]+$`)

type unixUser struct {
	Name            string
	Roles, Services []string
}

// listsOf returns all roles and services that the entries give the named user, and whether it has
// an entry.
func listsOf(users []unixUser, name string) (all unixUser, listed bool) {
	for _, u := range users {
		if u.Name == name {
			all.Roles, all.Services = slices.Concat(all.Roles, u.Roles), slices.Concat(all.Services, u.Services)
			listed = true
		}
	}
	return all, listed
}

// setUnixUsers gives g the grants that result from c, and their services. It reports whether they
// are valid.
func (g *rights) setUnixUsers(a Accounts, before []unixUser, c *groupChange) (valid bool) {
	if c.Create && c.Grant.UnixUsers != nil {
		before = nil
	}
	all := slices.Concat(before, c.Grant.UnixUsers)
	var names []string
	for _, u := range all {
		names = append(names, u.Name)
	}

	g.UnixUsers = nil
	for _, name := range sortedSet(names) {
		u, _ := listsOf(all, name)
		lost, listed := listsOf(c.Withdraw.UnixUsers, name)
		if listed && len(lost.Roles)+len(lost.Services) == 0 {
			lost = u
		}
		u.Name, u.Roles = name, edited(u.Roles, nil, lost.Roles)
		u.Services = edited(u.Services, nil, slices.Concat(lost.Services, c.Withdraw.Services))
		if !unixNameSyntax.MatchString(name) || len(name) > 255 ||
			!validLists(a, "agent", u.Roles, u.Services) || slices.Contains(u.Roles, "muster-backup") {
			return false
		}
		if len(u.Roles)+len(u.Services) > 0 {
			g.UnixUsers = append(g.UnixUsers, u)
		}
		g.Services = edited(g.Services, u.Services, nil)
	}
	return true
}

// KeepsRole reports whether a role cannot be deleted, because a Unix user has it.
func (e *Enrollment) KeepsRole(role string) bool {
	for _, g := range e.groups {
		if slices.ContainsFunc(g.UnixUsers, func(u unixUser) bool { return slices.Contains(u.Roles, role) }) {
			return true
		}
	}
	return false
}
