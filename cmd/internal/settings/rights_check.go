package settings

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/keyspace"
	"github.com/musterhq/muster/internal/protocol/enrolladmin"
	"github.com/musterhq/muster/sdk"
)

// checkWithCluster sends dry runs for each role or group that changes, or that a holder loses. They
// show whether the cluster supports the change, and which services with instances it would withdraw.
func (p *rightsPlanner) checkWithCluster(ctx context.Context) error {
	var objects []object
	roles := p.withdrawnRoles()
	for _, c := range p.plan.Changes {
		if c.Section == Groups && c.Action != "delete" {
			objects = append(objects, object{Groups, c.Name})
		} else if c.Section == Roles && c.Action != "delete" {
			roles = append(roles, c.Name)
		}
	}
	for _, name := range union(roles) {
		objects = append(objects, object{Roles, name})
	}

	running := make([][]string, len(objects))
	err := forEach(ctx, len(objects), maxRequests, func(i int) (err error) {
		if objects[i].section == Roles {
			running[i], err = p.tryRole(ctx, objects[i].name)
		} else {
			running[i], err = p.tryGroup(ctx, objects[i].name)
		}
		return err
	})

	for i, o := range objects {
		p.guardServices(o, running[i])
	}
	return err
}

// guardServices refuses to withdraw the services that run under a role or a group. The cluster does
// not say which holder has registered an instance, so a doubtful case gets only a warning.
func (p *rightsPlanner) guardServices(o object, running []string) {
	who, lost, doubtful := "the host group "+o.name+", or one of its Unix users,", running, []string(nil)
	if o.section == Roles {
		who, lost = "holders of the role "+o.name, nil
		for _, service := range running {
			switch loses, keepsRole := p.findLoss(o.name, service); {
			case !loses:
			case keepsRole || !p.anyoneMayRegister(service):
				lost = append(lost, service)
			default:
				doubtful = append(doubtful, service)
			}
		}
	}
	if line, listed := p.want.lines[o]; listed {
		who = fmt.Sprintf("line %d: %s", line, who)
	}

	if len(lost) > 0 && !p.Force {
		p.refusef("%s would lose services that have instances (%s): stop them first, or add --force",
			who, strings.Join(ServiceNames(lost), ", "))
	}
	if len(doubtful) > 0 {
		p.warnf("%s lose the right to register %s; any instance that they have registered will end",
			who, strings.Join(ServiceNames(doubtful), ", "))
	}
}

// withdrawnRoles returns the roles, except root, that a holder or a group loses.
func (p *rightsPlanner) withdrawnRoles() (roles []string) {
	for name, before := range p.have.holders {
		roles = append(roles, MissingFrom(before, p.after.holders[name])...)
	}
	for name, g := range p.have.groups {
		after := p.after.groups[name]
		roles = append(roles, MissingFrom(g.Roles, after.Roles)...)
		roles = append(roles, MissingFrom(g.LocalRoles, after.LocalRoles)...)
		for _, u := range g.UnixUsers {
			roles = append(roles, MissingFrom(u.Roles, after.UnixGrant(u.Name).Roles)...)
		}
	}
	return MissingFrom(roles, []string{auth.Root})
}

func (p *rightsPlanner) tryGroup(ctx context.Context, name string) (running []string, _ error) {
	// The roles may not exist yet, and do not matter for a host's services.
	after := p.after.groups[name]
	want := enroll.Rights{Group: name, Services: after.Services, UnixUsers: slices.Clone(after.UnixUsers)}
	for i := range want.UnixUsers {
		want.UnixUsers[i].Roles = nil
	}

	r, err := preview(ctx, p.Cluster, enrolladmin.GroupPreview, want)
	if err == nil && want.UnixUsers != nil && r.After == nil {
		return nil, ErrNoUnixUsers
	}
	return r.Running, err
}

// preview returns what a change would do.
func preview[T enroll.Role | enroll.Rights](
	ctx context.Context, c Cluster, m enrolladmin.Setter[T], want T,
) (enroll.SetResponse[T], error) {
	return callAdmin(ctx, c, m, enroll.SetRequest[T]{Want: want, DryRun: true})
}

func (p *rightsPlanner) tryRole(ctx context.Context, name string) (running []string, _ error) {
	try := func(granted permissions) ([]string, error) {
		r, err := preview(ctx, p.Cluster, enrolladmin.RolePreview, *enroll.NewRole(name, granted.list()))
		return r.Running, err
	}
	if _, err := try(p.after.roles[name]); err != nil || len(p.have.roles[name]) == 0 {
		return nil, err
	}
	return try(nil) // all that the role now lets run
}

// findLoss reports whether a present holder of a role may no longer register a service afterwards, not
// even through another role, and whether such a holder still has the role.
func (p *rightsPlanner) findLoss(role, service string) (loses, keepsRole bool) {
	check := func(before, after []string) {
		if slices.Contains(before, role) && !slices.Contains(after, auth.Root) && !p.mayRegister(after, service) {
			loses, keepsRole = true, keepsRole || slices.Contains(after, role)
		}
	}
	for name, roles := range p.have.holders {
		check(roles, p.after.holders[name])
	}
	for name, g := range p.have.groups {
		check(g.Roles, p.after.groups[name].Roles)
		check(g.LocalRoles, p.after.groups[name].LocalRoles)
		for _, u := range g.UnixUsers {
			if after := p.after.groups[name].UnixGrant(u.Name); !enroll.AllowsService(after.Services, service) {
				check(u.Roles, after.Roles)
			}
		}
	}
	return loses, keepsRole
}

// anyoneMayRegister reports whether anyone but an administrator may register a service afterwards.
func (p *rightsPlanner) anyoneMayRegister(service string) bool {
	for _, g := range p.after.groups {
		if enroll.AllowsService(g.Services, service) || p.mayRegister(rolesOf(g), service) {
			return true
		}
	}
	for name, roles := range p.after.holders {
		if enroll.AllowsService(p.have.identities[name].Services, service) || p.mayRegister(roles, service) {
			return true
		}
	}
	return false
}

// mayRegister reports whether the roles, apart from root, allow a service's instances afterwards.
func (p *rightsPlanner) mayRegister(roles []string, service string) bool {
	var granted []*authpb.Permission
	for _, name := range roles {
		granted = append(granted, p.after.roles[name].list()...)
	}
	prefix := keyspace.Instances + service + "/"
	return auth.Granted(granted...).Write([]byte(prefix), []byte(sdk.PrefixEnd(prefix))) == nil
}
