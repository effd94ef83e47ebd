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
		if len(running[i]) == 0 || p.Force {
			continue
		}
		who := "the holders of the role " + o.name
		if o.section == Groups {
			who = "the host group " + o.name
		}
		if line, listed := p.want.lines[o]; listed {
			who = fmt.Sprintf("line %d: %s", line, who)
		}
		p.refusef("%s would lose services that have instances (%s): stop them first, or add --force",
			who, strings.Join(ServiceNames(running[i]), ", "))
	}
	return err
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
	}
	return MissingFrom(roles, []string{auth.Root})
}

func (p *rightsPlanner) tryGroup(ctx context.Context, name string) (running []string, _ error) {
	// The roles may not exist yet, and do not matter for a host's services.
	want := enroll.Rights{Group: name, Services: p.want.groups[name].Services}
	request := enroll.SetRequest[enroll.Rights]{Want: want, DryRun: true}
	r, err := callAdmin(ctx, p.Cluster, enrolladmin.GroupSet, request)
	return r.Running, err
}

func (p *rightsPlanner) tryRole(ctx context.Context, name string) (running []string, _ error) {
	try := func(granted permissions) ([]string, error) {
		request := enroll.SetRequest[enroll.Role]{Want: *enroll.NewRole(name, granted.list()), DryRun: true}
		r, err := callAdmin(ctx, p.Cluster, enrolladmin.RoleSet, request)
		return r.Running, err
	}
	if _, err := try(p.after.roles[name]); err != nil || len(p.have.roles[name]) == 0 {
		return nil, err
	}

	running, err := try(nil) // all that the role now lets run
	return slices.DeleteFunc(running, func(service string) bool { return p.holdersKeep(name, service) }), err
}

// holdersKeep reports whether the present holders of a role may still register a service afterwards,
// as when it moves to another of their roles. While the role grants the service, one holder of several
// may lose it, so that a person who leaves needs no --force.
func (p *rightsPlanner) holdersKeep(role, service string) bool {
	var keeping, losing int
	for name, g := range p.have.groups {
		after := p.after.groups[name]
		for _, roles := range [][2][]string{{g.Roles, after.Roles}, {g.LocalRoles, after.LocalRoles}} {
			switch {
			case !slices.Contains(roles[0], role) || p.have.hosts[name] == 0:
			case p.mayRegister(roles[1], service):
				keeping++
			default:
				return false
			}
		}
	}

	for name, roles := range p.have.holders {
		switch {
		case !slices.Contains(roles, role):
		case p.mayRegister(p.after.holders[name], service):
			keeping++
		default:
			losing++
		}
	}
	return losing == 0 || (keeping > 0 && p.mayRegister([]string{role}, service))
}

// mayRegister reports whether the roles allow a service's instances once the plan is applied.
func (p *rightsPlanner) mayRegister(roles []string, service string) bool {
	var granted []*authpb.Permission
	for _, name := range roles {
		granted = append(granted, p.after.roles[name].list()...)
	}
	prefix := keyspace.Instances + service + "/"
	return slices.Contains(roles, auth.Root) ||
		auth.Granted(granted...).Write([]byte(prefix), []byte(sdk.PrefixEnd(prefix))) == nil
}
