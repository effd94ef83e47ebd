package spec

import (
	"bytes"
	"cmp"
	"maps"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// This file specifies host groups and ephemeral hosts.

var groupSyntax = regexp.MustCompile(`^` + dnsLabel + `$`)

type groupChange struct {
	Name, Token     string
	Create, Delete  bool
	Replace         bool
	Grant, Withdraw rights
	Hosts           []string
}

func (e *Enrollment) changeGroup(a Accounts, c *groupChange, now int64) Outcome {
	old := e.groups[c.Name]
	switch {
	case !groupSyntax.MatchString(c.Name), old == nil && (!c.Create || c.Delete):
		return Outcome{Refusal: "malformed"}
	case c.Delete && e.usesGroup(c.Name, now):
		return Outcome{Refusal: "name-taken"}
	case c.Delete:
		delete(e.groups, c.Name)
		maps.DeleteFunc(e.identities, func(_ string, id *identity) bool { return id.Group == c.Name && id.Revoked == 0 })
		return Outcome{RaisesRevision: true}
	}
	g := rights{Group: c.Name}
	if !c.Create {
		g = *old
	}
	g.Roles, g.Services = edited(g.Roles, c.Grant.Roles, c.Withdraw.Roles), edited(g.Services, c.Grant.Services, c.Withdraw.Services)
	g.LocalRoles = edited(g.LocalRoles, c.Grant.LocalRoles, c.Withdraw.LocalRoles)
	if !g.setUnixUsers(a, cmp.Or(old, &rights{}).UnixUsers, c) {
		return Outcome{Refusal: "malformed"}
	}
	switch t := e.tokens[c.Token]; {
	case !validLists(a, "agent", g.Roles, g.Services), !validLists(a, "agent", g.LocalRoles, nil), slices.Contains(g.LocalRoles, "muster-backup"):
		return Outcome{Refusal: "malformed"}
	case c.Create && !c.Replace && old != nil && !reflect.DeepEqual(*old, g):
		return Outcome{Refusal: "name-taken"}
	case slices.ContainsFunc(c.Hosts, func(node string) bool { return e.live("agent:"+node) == nil }):
		return Outcome{Refusal: "identity-unknown"}
	case c.Token != "" && (t == nil || t.Kind != "agent"):
		return Outcome{Refusal: "token-unknown"}
	}
	changed := old == nil || !reflect.DeepEqual(*old, g)
	join := func(r *rights) {
		changed = changed || r.Group != c.Name
		*r = rights{Group: c.Name, Ephemeral: r.Ephemeral}
	}
	var from string
	e.groups[c.Name] = &g
	if c.Token != "" {
		from = e.tokens[c.Token].Group
		join(&e.tokens[c.Token].rights)
	}
	for _, id := range e.identities {
		if id.Kind == "agent" && id.Revoked == 0 && (slices.Contains(c.Hosts, id.Name) || c.Token != "" && id.Token == c.Token && id.Group == from) {
			join(&id.rights)
		}
	}
	return Outcome{RaisesRevision: changed}
}

func edited(list, add, remove []string) []string {
	list = sortedSet(slices.Concat(list, add))
	for _, item := range remove {
		list = without(list, item)
	}
	return list
}

func (e *Enrollment) usesGroup(name string, now int64) bool {
	return slices.ContainsFunc(sortedValues(e.identities), func(id *identity) bool { return id.Group == name && id.Revoked == 0 && id.Freed == 0 }) ||
		slices.ContainsFunc(sortedValues(e.tokens), func(t *token) bool {
			return t.Group == name && t.hasUses() && !t.Suspended && now < t.Expires
		})
}

// live returns the identity with the user name, or nil if there is none or it is revoked.
func (e *Enrollment) live(user string) *identity {
	if id := e.identities[user]; id != nil && id.Revoked == 0 {
		return id
	}
	return nil
}

// Roles returns the roles of an identity, or of a host's programs if user is local:NODE,
// local:NODE:USER or local:NODE:USER:shared.
func (e *Enrollment) Roles(user string) []string {
	parts := strings.Split(user, ":")
	local := parts[0] == "local"
	if local {
		user = "agent:" + parts[1]
	}
	id := cmp.Or(e.live(user), &identity{})
	r := cmp.Or(e.groups[id.Group], &id.rights)
	switch {
	case !local:
		return r.Roles
	case len(parts) == 2:
		return r.LocalRoles
	}
	u, granted := listsOf(r.UnixUsers, parts[2])
	if granted && len(parts) == 4 {
		return edited(u.Roles, r.LocalRoles, nil)
	}
	return u.Roles
}

// RunningLeases is like Leases, but omits those of hosts' maintenance.
func (s *State) RunningLeases() map[int64]int64 {
	leases := maps.Clone(s.leases)
	maps.DeleteFunc(leases, func(id, _ int64) bool {
		return slices.ContainsFunc(s.LeaseKeys(id), func(key []byte) bool { return bytes.HasPrefix(key, []byte("/muster/v1/ovr-node/")) })
	})
	return leases
}

// OwnsLease reports whether a lease ID is one of those that the host user may be granted.
func (e *Enrollment) OwnsLease(user string, lease int64) bool {
	id := e.live(user)
	return id != nil && id.owns(lease)
}

func (id *identity) owns(lease int64) bool { return Host{Number: uint32(id.Number)}.wasGranted(lease) }

// FollowLease is called after user was granted one of its own leases, or has revoked one. The
// argument leases holds those that exist now.
func (e *Enrollment) FollowLease(user string, leases map[int64]int64, now int64) {
	id := e.identities[user]
	id.Freed = 0
	id.freeIfGone(leases, now)
}

// freeIfGone frees the name of an ephemeral host that holds no lease.
func (id *identity) freeIfGone(leases map[int64]int64, now int64) {
	for lease := range leases {
		if id.owns(lease) {
			return
		}
	}
	if id.Ephemeral > 0 {
		id.Freed = cmp.Or(id.Freed, now)
	}
}

// Freed returns when the name of user was freed, or 0.
func (e *Enrollment) Freed(user string) int64 { return cmp.Or(e.identities[user], &identity{}).Freed }
