package settings

import (
	"context"
	"fmt"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// findOutside records the access that no section can describe. It runs last, so the rights that it reads
// for Options.Strict do not affect the changes.
func (p *planner) findOutside(ctx context.Context) error {
	p.plan.strict = p.Strict
	if !p.Check {
		if p.want.holders != nil {
			p.findTokens()
		}
		return nil
	}

	status, err := call(ctx, p.Cluster, p.auth().AuthStatus, &pb.AuthStatusRequest{})
	if err != nil {
		return err
	}
	if !status.Enabled {
		p.outsidef("authentication is disabled, so every client may do everything; 'muster ctl auth enable' ends that")
	}

	if p.Strict && !p.want.hasRights() {
		if err := p.readRights(ctx, p.have); err != nil {
			return err
		}
	}
	p.findTokens()
	p.findHosts()
	return nil
}

func (p *planner) outsidef(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	p.plan.Outside, p.plan.Warnings = append(p.plan.Outside, text), append(p.plan.Warnings, text)
}

func (p *planner) findTokens() {
	for _, t := range p.have.tokens {
		extra := p.extraRights(t)
		if len(extra) == 0 {
			continue
		}
		user := enroll.User(t.Kind, t.Name)
		if t.Name == "" {
			user = "any new " + string(t.Kind)
		}
		p.outsidef("a token with uses left grants %s to %s, which the file does not; "+
			"'muster ctl token revoke %s' ends it", strings.Join(extra, ", "), user, t.ID)
	}
}

// extraRights describes what a token grants beyond the file. Another file may own a missing section, so
// the cluster stands in for that.
func (p *planner) extraRights(t enroll.Grant) []string {
	holders, groups := p.want.holders, p.want.groups
	if holders == nil {
		holders = p.have.holders
	}
	if groups == nil {
		groups = p.have.groups
	}

	switch _, listsGroup := groups[t.Group]; {
	case t.Kind == enroll.Member:
		return []string{"full control of the cluster"}
	case listsGroup:
		return nil
	case t.Group != "":
		return []string{"the rights of the group " + t.Group}
	case !p.Check && t.Name == "" && isOnlyBackup(t.Roles):
		return nil // usual while backups are set up
	}

	user := enroll.User(t.Kind, t.Name)
	builtIn := p.have.builtInRoles(user, enroll.Identity{Kind: t.Kind, Name: t.Name, Token: t.ID}, t.Roles)
	extra := MissingFrom(t.Roles, builtIn)
	if t.Name != "" {
		extra = MissingFrom(extra, holders[user])
	}
	if t.Kind == enroll.Agent {
		extra = append(extra, "access outside all host groups")
	}
	return extra
}

// findHosts reports even the hosts that are listed as holders, because an entry has no services.
func (p *planner) findHosts() {
	var hosts []string
	for _, id := range p.have.identities {
		if id.Kind == enroll.Agent && id.Group == "" {
			hosts = append(hosts, id.Name)
		}
	}
	if len(hosts) > 0 {
		p.outsidef("the file does not limit the services of hosts outside all groups (%s); "+
			"'muster ctl host-group join' moves them into one", abbreviate(union(hosts)))
	}
}
