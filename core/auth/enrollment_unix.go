package auth

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/termescape"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
)

// This file holds the grants of a group's Unix users. Each stored grant has a role or a service, and
// the group lists each of its services. A group without grants has a nil list, so that its record
// is that of the earlier feature levels.

// NamesUnixUsers reports whether c has a list of Unix users, even an empty one. Members of earlier
// releases cannot decode such a change.
func (c *Change) NamesUnixUsers() bool {
	return (c.Group != nil && (c.Group.Grant.UnixUsers != nil || c.Group.Withdraw.UnixUsers != nil)) ||
		(c.CreateToken != nil && c.CreateToken.Grant.UnixUsers != nil)
}

// editUnixUsers returns the grants after c, or an error if no group can have them.
//
// A service that the group loses is taken from its users too, because the group's list is their
// limit. A local role that it loses is not, so that a role can be narrowed to one user without a gap.
func (s *State) editUnixUsers(users []enroll.UnixUser, c *enroll.GroupChange) (edited []enroll.UnixUser, _ error) {
	granted, withdrawn := uniteByName(slices.Concat(users, c.Grant.UnixUsers)), uniteByName(c.Withdraw.UnixUsers)
	for _, name := range slices.Sorted(maps.Keys(granted)) {
		if !enroll.IsUnixName(name) {
			return nil, refuse(enroll.Malformed,
				"%.80q cannot be the name of a Unix user: give one name or number, without spaces or colons", name)
		}
		lost, loses := withdrawn[name]
		if loses && lost.IsEmpty() {
			continue
		}

		r, err := s.checkLocalLists(enroll.Rights{
			Roles:    editList(granted[name].Roles, nil, lost.Roles),
			Services: editList(granted[name].Services, nil, slices.Concat(lost.Services, c.Withdraw.Services)),
		})
		if err != nil {
			return nil, err
		}
		if u := (enroll.UnixUser{Name: name, Roles: r.Roles, Services: r.Services}); !u.IsEmpty() {
			edited = append(edited, u)
		}
	}

	if len(edited) > maxUnixUsers || enroll.SizeOfUnixUsers(edited) > maxUnixBytes {
		return nil, refuse(enroll.LimitReached, "a host group can have %d Unix users, whose grants name at most "+
			"%d KiB of users, roles and services: withdraw some, or split the group", maxUnixUsers, maxUnixBytes>>10)
	}
	return edited, nil
}

// uniteByName joins the lists of the entries that have the same name.
func uniteByName(users []enroll.UnixUser) map[string]enroll.UnixUser {
	united := map[string]enroll.UnixUser{}
	for _, u := range users {
		all := united[u.Name]
		all.Roles, all.Services = append(all.Roles, u.Roles...), append(all.Services, u.Services...)
		united[u.Name] = all
	}
	return united
}

// checkNoUnixUserHas refuses the deletion of a role that a Unix user has. A grant ends only by a
// change that names it or its group, because a client that manages roles may not know of grants.
func (s *State) checkNoUnixUserHas(role string) error {
	for _, g := range s.Groups() {
		for _, u := range g.UnixUsers {
			if slices.Contains(u.Roles, role) {
				return fmt.Errorf("%w: the Unix user %s has the role %s: first run %s", ErrRoleRefused, u.Name, role,
					termescape.Command("muster ctl host-group withdraw %s --local-role %s --unix-user %s",
						g.Group, termescape.ShellWord(role), termescape.ShellWord(u.Name)))
			}
		}
	}
	return nil
}

// areSorted reports whether the users and their roles are in order.
func areSorted(users []enroll.UnixUser) bool {
	return slices.IsSortedFunc(users, func(a, b enroll.UnixUser) int { return strings.Compare(a.Name, b.Name) }) &&
		!slices.ContainsFunc(users, func(u enroll.UnixUser) bool { return !slices.IsSorted(u.Roles) })
}

// admitsLocal reports whether a host's resolved rights give anything to the programs of l.
func admitsLocal(r enroll.Rights, l enroll.Local) bool {
	if l.UnixUser == "" {
		return len(r.LocalRoles) > 0
	}
	return r.UnixUser(l.UnixUser) != nil
}

// localRoles returns the sorted roles of the programs of l, which r must admit.
func localRoles(r enroll.Rights, l enroll.Local) []string {
	switch {
	case l.UnixUser == "":
		return r.LocalRoles
	case l.Shared:
		return slices.Compact(slices.Sorted(slices.Values(slices.Concat(r.UnixUser(l.UnixUser).Roles, r.LocalRoles))))
	}
	return r.UnixUser(l.UnixUser).Roles
}

// ServicePermissions returns what a Unix user gets with its services: lookups, and the keys of
// those services' instances.
func ServicePermissions(services []string) (list []*authpb.Permission) {
	add := func(t authpb.Permission_Type, prefixes []string) {
		for _, prefix := range prefixes {
			end, _ := interval.Prefix([]byte(prefix)).End()
			list = append(list, &authpb.Permission{PermType: t, Key: []byte(prefix), RangeEnd: []byte(end)})
		}
	}

	if len(services) > 0 {
		add(authpb.Permission_READ, keyspace.LookupPrefixes())
	}
	for _, pattern := range services {
		add(authpb.Permission_READWRITE, keyspace.ServicePrefixes(pattern))
	}
	return list
}
