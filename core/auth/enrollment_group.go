package auth

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// Groups returns the host groups, sorted by name.
func (s *State) Groups() []*enroll.Rights { return s.enrolled.groups }

// Group returns the named host group, or nil.
func (s *State) Group(name string) *enroll.Rights {
	i, found := s.enrolled.findGroup(name)
	if !found {
		return nil
	}
	return s.enrolled.groups[i]
}

// Resolve returns the rights of a token or an identity, with the lists of its group if it has one.
func (s *State) Resolve(r enroll.Rights) enroll.Rights {
	if g := s.Group(r.Group); g != nil {
		r.Roles, r.Services, r.LocalRoles, r.UnixUsers = g.Roles, g.Services, g.LocalRoles, g.UnixUsers
	}
	return r
}

func (e *enrollment) findGroup(name string) (int, bool) {
	return slices.BinarySearchFunc(e.groups, name, func(g *enroll.Rights, name string) int { return cmp.Compare(g.Group, name) })
}

func refuseGroup(name string) error {
	return refuse(enroll.Malformed, "the host group %.80q does not exist: see 'muster ctl host-group list', or create it with 'muster ctl host-group add'", name)
}

func (s *State) changeGroup(c *enroll.GroupChange, now int64) (*State, error) {
	old := s.Group(c.Name)
	switch {
	case !enroll.IsNodeName(c.Name):
		return nil, refuse(enroll.Malformed, "%.80q cannot be the name of a host group: use at most 63 of the characters a–z, 0–9 and -", c.Name)
	case old == nil && (!c.Create || c.Delete):
		return nil, refuseGroup(c.Name)
	case c.Delete:
		return s.deleteGroup(old, now)
	case old == nil && len(s.enrolled.groups) >= maxGroups:
		return nil, refuse(enroll.LimitReached, "the cluster has %d host groups, which is the limit: delete some with 'muster ctl host-group delete'", maxGroups)
	}
	base := old
	if c.Create {
		base = &enroll.Rights{Group: c.Name}
		if old != nil && c.Grant.UnixUsers == nil { // the sender may not know of Unix users
			base.UnixUsers = old.UnixUsers
		}
	}
	g, err := s.editGroup(*base, c)
	if err != nil {
		return nil, err
	}
	if c.Create && !c.Replace && old != nil && groupDigest(&g) != groupDigest(old) { // a repetition succeeds
		return nil, refuse(enroll.NameTaken,
			"the host group %s exists: change it with 'muster ctl host-group grant' or 'withdraw', or use 'set'",
			c.Name)
	}
	n := s.next()
	e := &n.enrolled
	i, found := e.findGroup(c.Name)
	e.groups = putRow(&e.sum, e.groups, i, found, &g, groupDigest)
	if err := n.joinGroup(c); err != nil {
		return nil, err
	}
	if e.sum == s.enrolled.sum {
		return s, nil
	}
	return n, nil
}

// editGroup returns g with the grants and withdrawals of c, or an error if no group can be so.
func (s *State) editGroup(g enroll.Rights, c *enroll.GroupChange) (enroll.Rights, error) {
	g.LocalRoles = editList(g.LocalRoles, c.Grant.LocalRoles, c.Withdraw.LocalRoles)
	local, err := s.checkLocalLists(enroll.Rights{Roles: g.LocalRoles})
	if err != nil {
		return g, err
	}
	if g.UnixUsers, err = s.editUnixUsers(g.UnixUsers, c); err != nil {
		return g, err
	}

	g.Roles, g.LocalRoles = editList(g.Roles, c.Grant.Roles, c.Withdraw.Roles), local.Roles
	g.Services = editList(g.Services, c.Grant.Services, c.Withdraw.Services)
	for _, u := range g.UnixUsers {
		g.Services = append(g.Services, u.Services...)
	}
	return s.checkLists(enroll.Agent, g)
}

// editList returns a new list with the items of list and add that are not in remove.
func editList(list, add, remove []string) []string {
	return slices.DeleteFunc(slices.Concat(list, add), func(item string) bool { return slices.Contains(remove, item) })
}

// joinGroup modifies s, so that the hosts and the token of c have the rights of its group.
func (s *State) joinGroup(c *enroll.GroupChange) error {
	e, named := &s.enrolled, map[string]bool{}
	for _, node := range c.Hosts {
		if id := s.Identity(enroll.User(enroll.Agent, node)); id == nil || id.Revoked != 0 {
			return refuse(enroll.IdentityUnknown, "the host %.80q is not enrolled: see 'muster ctl identity list --kind agent'", node)
		}
		named[node] = true
	}
	var from string // the token's group; those of its hosts that have joined another stay there
	if c.Token != "" {
		old := s.Grant(c.Token)
		if old == nil || old.Kind != enroll.Agent {
			return refuse(enroll.TokenUnknown, "no token for agents has this ID: run 'muster ctl token list --all'")
		}
		g := *old
		from = old.Group
		g.Rights = enroll.Rights{Group: c.Name, Ephemeral: old.Ephemeral}
		e.putGrant(&g)
	}
	e.identities = editRows(&e.sum, e.identities, identityDigest, func(old *enroll.Identity) *enroll.Identity {
		if joins := named[old.Name] || c.Token != "" && old.Token == c.Token && old.Group == from; !joins || old.Kind != enroll.Agent || old.Revoked != 0 {
			return old
		}
		id := *old
		id.Rights = enroll.Rights{Group: c.Name, Ephemeral: old.Ephemeral}
		return &id
	})
	return nil
}

// deleteGroup deletes a group that is no longer in use. It forgets the group's freed hosts, which
// could otherwise return into a later group of the same name.
func (s *State) deleteGroup(old *enroll.Rights, now int64) (*State, error) {
	for _, id := range s.Identities() {
		if id.Group == old.Group && id.IsActive() {
			return nil, refuse(enroll.NameTaken, "the host %s is in the group %s: move it with 'muster ctl host-group join', or revoke it with 'muster ctl node revoke'", id.Name, old.Group)
		}
	}
	for _, g := range s.Grants() {
		if g.Group == old.Group && g.IsUsable(now) {
			return nil, refuse(enroll.NameTaken, "a token enrolls hosts into the group %s: run 'muster ctl token revoke %s' first", old.Group, g.ID)
		}
	}
	n := s.next()
	i, _ := n.enrolled.findGroup(old.Group)
	n.enrolled.groups = slices.Concat(s.enrolled.groups[:i], s.enrolled.groups[i+1:])
	n.enrolled.sum -= groupDigest(old)
	n.enrolled.dropIdentities(func(id *enroll.Identity) bool { return id.Group == old.Group && isFree(id) })
	return n, nil
}
