package settings

import (
	"context"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/sdk"
)

// checkWithCluster sends each change of a role or a group as a dry run. That shows whether the cluster
// supports it, and which services with instances it would withdraw.
func (p *rightsPlanner) checkWithCluster(ctx context.Context) error {
	changes := slices.DeleteFunc(slices.Clone(p.plan.Changes), func(c Change) bool {
		return c.Action == "delete" || (c.Section != Roles && c.Section != Groups)
	})
	running := make([][]string, len(changes))
	err := forEach(ctx, len(changes), maxRequests, func(i int) (err error) {
		if changes[i].Section == Roles {
			running[i], err = p.tryRole(ctx, changes[i].Name)
		} else {
			running[i], err = p.tryGroup(ctx, changes[i].Name)
		}
		return err
	})

	for i, c := range changes {
		if len(running[i]) > 0 && !p.Force {
			p.refusef("line %d: %s: %s would lose services that have instances (%s): stop them first, or add --force",
				p.want.lines[object{c.Section, c.Name}], c.Section, c.Name,
				strings.Join(ServiceNames(running[i]), ", "))
		}
	}
	return err
}

func (p *rightsPlanner) tryGroup(ctx context.Context, name string) (running []string, _ error) {
	// The roles may not exist yet, and do not matter for a host's services.
	want := enroll.Rights{Group: name, Services: p.want.groups[name].Services}
	request := enroll.SetRequest[enroll.Rights]{Want: want, DryRun: true}
	r, err := callAdmin(ctx, p.Cluster, enrolladmin.GroupSet, request)
	return r.Running, err
}

func (p *rightsPlanner) tryRole(ctx context.Context, name string) (running []string, _ error) {
	want := *enroll.NewRole(name, p.want.roles[name].list())
	r, err := callAdmin(ctx, p.Cluster, enrolladmin.RoleSet, enroll.SetRequest[enroll.Role]{Want: want, DryRun: true})
	return slices.DeleteFunc(r.Running, func(service string) bool { return p.holdersKeep(name, service) }), err
}

// holdersKeep reports whether all present holders of a role may still register a service afterwards, as
// when it moves to another of their roles.
func (p *rightsPlanner) holdersKeep(role, service string) bool {
	prefix := keyspace.Instances + service + "/"
	keeps := func(before, after []string) bool {
		if !slices.Contains(before, role) || slices.Contains(after, auth.Root) {
			return true
		}
		var granted []*authpb.Permission
		for _, name := range after {
			granted = append(granted, p.after.roles[name].list()...)
		}
		return auth.Granted(granted...).Write([]byte(prefix), []byte(sdk.PrefixEnd(prefix))) == nil
	}

	for name, roles := range p.have.holders {
		if !keeps(roles, p.after.holders[name]) {
			return false
		}
	}
	for name, g := range p.have.groups {
		if after := p.after.groups[name]; !keeps(g.Roles, after.Roles) || !keeps(g.LocalRoles, after.LocalRoles) {
			return false
		}
	}
	return true
}
