package settings

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/internal/registry/linkstate"
)

// A rightsPlanner plans the roles, host groups and holders, which depend on each other.
type rightsPlanner struct {
	*planner
	after sections    // the rights once the plan is applied
	rules *auth.State // has only the names of the roles, and judges changes as a member would
}

func (p *planner) planRights() *rightsPlanner {
	r := &rightsPlanner{planner: p}
	r.after.roles, r.after.groups = maps.Clone(p.have.roles), maps.Clone(p.have.groups)
	r.after.holders = maps.Clone(p.have.holders)

	var names []*authpb.Role
	for _, name := range union(sortedKeys(p.have.roles), sortedKeys(p.want.roles)) {
		names = append(names, &authpb.Role{Name: []byte(name)})
	}
	r.rules = auth.Restore(false, 1, nil, names)

	r.planRoles()
	r.planGroups()
	r.planHolders()
	r.pruneRoles()
	return r
}

// checkRoles returns an error if one of the roles is neither in the file nor in the cluster.
func (p *rightsPlanner) checkRoles(roles []string) error {
	for _, role := range roles {
		if role != auth.Root && p.rules.Role(role) == nil {
			return fmt.Errorf("the role %.80q does not exist: correct the name, or add it under roles", role)
		}
	}
	return nil
}

// checkChanges returns the error of the wanted change, or else that of the union which precedes it.
func (p *rightsPlanner) checkChanges(wanted, both auth.Change) error {
	if _, err := p.rules.ApplyChange(wanted.Encode(), "", 1, 0); err != nil {
		return err
	}
	if _, err := p.rules.ApplyChange(both.Encode(), "", 1, 0); err != nil {
		return errUnionTooLarge
	}
	return nil
}

var errUnionTooLarge = errors.New("the old and the new rights together exceed a limit: " +
	"first apply a file that only withdraws")

// setRights returns a step that replaces a role or a group. checkWithCluster has applied the guard.
func setRights[T enroll.Role | enroll.Rights](c Cluster, m enrolladmin.Setter[T], to T) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := callAdmin(ctx, c, m, enroll.SetRequest[T]{Want: to, Force: true})
		return err
	}
}

func (p *rightsPlanner) planRoles() {
	for _, name := range sortedKeys(p.want.roles) {
		o, want := object{Roles, name}, p.want.roles[name]
		have, exists := p.have.roles[name]
		if exists && maps.Equal(have, want) {
			continue
		}
		p.plan.Changes = append(p.plan.Changes, o.change(Compare(exists, have.describe(), want.describe())))
		p.after.roles[name] = want

		both := newPermissions(have.list(), want.list())
		if len(name) > auth.MaxNameBytes || len(want) > auth.MaxPermissions || len(p.after.roles) >= auth.MaxUsers {
			p.reject(o, fmt.Errorf("a cluster can have %d roles, each with %d permissions and a name of %d bytes",
				auth.MaxUsers, auth.MaxPermissions, auth.MaxNameBytes))
		} else if len(both) > auth.MaxPermissions {
			p.reject(o, errUnionTooLarge)
		}

		if !exists || !have.covers(want) {
			p.addStep(widenRoles, o, setRights(p.Cluster, enrolladmin.RoleSet, *enroll.NewRole(name, both.list())))
		}
		if !want.covers(have) {
			p.addStep(narrowRoles, o, setRights(p.Cluster, enrolladmin.RoleSet, *enroll.NewRole(name, want.list())))
		}
	}
}

// phasesFor returns when a holder or a group gets and loses roles. One that only gains or only loses
// rights needs no union, in which a role would give it rights that it has in neither version.
func (p *rightsPlanner) phasesFor(d Difference, before, after []string) (grant, revoke phase) {
	widens := func(role string) bool { return !p.have.roles[role].covers(p.after.roles[role]) }
	narrows := func(role string) bool { return !p.after.roles[role].covers(p.have.roles[role]) }
	grant, revoke = grantRoles, revokeRoles
	if slices.Contains(slices.Concat(d.Added, d.Withdrawn), auth.Root) {
		return grant, revoke // there must always be an administrator
	}

	if len(d.Added) == 0 && !slices.ContainsFunc(after, widens) {
		revoke = revokeFirst
	}
	if len(d.Withdrawn) == 0 && !slices.ContainsFunc(before, narrows) {
		grant = grantLast
	}
	return grant, revoke
}

func (p *rightsPlanner) pruneRoles() {
	holders := p.remainingHolders()
	for _, name := range unlisted(p.have.roles, p.want.roles) {
		o := object{Roles, name}
		if name == auth.BackupRole || p.have.isLinkRole(name) || !p.prune(o.deletion(p.have.roles[name].describe())) {
			continue
		}

		if held := union(holders[name]); len(held) > 0 {
			p.refusef("the role %s cannot be pruned while it has holders (%s): list it, or take it from them",
				name, abbreviate(held))
		}
		delete(p.after.roles, name)
		p.addStep(narrowRoles, o, func(ctx context.Context) error {
			_, err := p.auth().RoleDelete(ctx, &pb.AuthRoleDeleteRequest{Role: name})
			return ignore(err, rpctypes.ErrorDesc(rpctypes.ErrGRPCRoleNotFound))
		})
	}
}

// abbreviate joins the first few names, and counts the rest.
func abbreviate(names []string) string {
	const shown = 5
	if len(names) <= shown {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s, and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
}

// remainingHolders returns, for each role, all that will have it or that the file grants it to.
func (p *rightsPlanner) remainingHolders() map[string][]string {
	holders := map[string][]string{}
	add := func(holder string, roles ...[]string) {
		for _, role := range slices.Concat(roles...) {
			holders[role] = append(holders[role], holder)
		}
	}

	for name, roles := range p.after.holders {
		add(name, roles, p.want.holders[name])
	}
	for name, g := range p.after.groups {
		add("group "+name, rolesOf(g))
	}
	for _, t := range p.have.tokens {
		if t.Group == "" {
			add("token "+t.ID, t.Roles)
		}
	}
	return holders
}

// isLinkRole reports whether Muster has created a role for a link. The name alone does not show that:
// an application may be called link-shortener or copy-service.
func (s *state) isLinkRole(name string) bool {
	has := func(prefix string) bool {
		_, ok := s.roles[name][prefixRange(prefix)]
		return ok
	}
	if dc, ok := strings.CutPrefix(name, linkstate.WriterRole); ok {
		return has(linkstate.Root(dc))
	}
	return strings.HasPrefix(name, linkstate.ReaderRole) && has(keyspace.Registry) && !has(keyspace.Replicas)
}

// ignore returns err, unless a member has answered with the text. A repeated removal finds nothing.
func ignore(err error, text string) error {
	if s, ok := status.FromError(err); ok && strings.Contains(s.Message(), text) {
		return nil
	}
	return err
}
