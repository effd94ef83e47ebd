package settings

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/files/yamlfile"
	"github.com/musterhq/muster/internal/identity/enroll"
)

func parseHolder(f yamlfile.Field) (name string, roles []string, _ error) {
	if f.Kind == yamlfile.Text && strings.TrimSpace(f.Text) == "" {
		return f.Name, nil, errors.New("the value is empty: to mean no roles, write []")
	}
	err := f.Decode(&roles)
	return f.Name, union(roles), err
}

func (p *rightsPlanner) planHolders() {
	var skipped []string
	for _, name := range sortedKeys(p.want.holders) {
		o, want := object{Holders, name}, p.want.holders[name]
		have, exists := p.have.holders[name]
		p.after.holders[name] = want
		p.reject(o, cmp.Or(p.checkRoles(MissingFrom(want, have)), p.checkHolder(name, have, want)))
		if !exists {
			p.warnf("line %d: %s is skipped, because no user or identity has that name", p.want.lines[o], name)
			skipped = append(skipped, name)
		} else if p.change(o, Compare(true, have, want)) {
			p.setHolder(o, have, want)
		}
	}

	for _, name := range unlisted(p.have.holders, p.want.holders) {
		p.pruneHolder(object{Holders, name}, p.have.holders[name], skipped)
	}
	if p.want.holders != nil {
		p.warnOfTokens()
	}
}

func (p *rightsPlanner) checkHolder(name string, have, want []string) error {
	id, isIdentity := p.have.identities[name]
	client := enroll.User(enroll.Client, name)
	_, exists := p.have.holders[name]
	_, listsClient := p.want.holders[client]
	losesRoot := slices.Contains(MissingFrom(have, want), auth.Root)
	switch {
	case losesRoot && name == auth.Root:
		return errors.New("the user root must keep the root role")
	case losesRoot && name == p.have.caller:
		return errors.New("you would lose your own root role: keep it, or let another administrator apply the file")
	case id.Group != "":
		return fmt.Errorf("this host has the roles of its group %s: remove the entry", id.Group)
	case !exists && !listsClient && p.have.identities[client].Name != "":
		return fmt.Errorf("no user has this name: to mean the identity, write %s", client)
	case !isIdentity || slices.Equal(have, want):
		return nil
	}

	add := func(roles []string) auth.Change {
		rights := enroll.Rights{Roles: roles}
		return auth.Change{Add: &enroll.Identity{Kind: id.Kind, Name: id.Name, Key: id.Key, Rights: rights}}
	}
	return p.checkChanges(add(want), add(union(have, want)))
}

func (p *rightsPlanner) setHolder(o object, have, want []string) {
	d := Compare(true, have, want)
	grant, revoke := p.phasesFor(d, have, want)
	for _, role := range d.Added {
		p.addStep(grant, o, func(ctx context.Context) error {
			_, err := p.auth().UserGrantRole(ctx, &pb.AuthUserGrantRoleRequest{User: o.name, Role: role})
			return err
		})
	}
	for _, role := range d.Withdrawn {
		p.addStep(revoke, o, func(ctx context.Context) error {
			_, err := p.auth().UserRevokeRole(ctx, &pb.AuthUserRevokeRoleRequest{Name: o.name, Role: role})
			return ignore(err, rpctypes.ErrorDesc(rpctypes.ErrGRPCRoleNotGranted))
		})
	}
}

func (p *rightsPlanner) pruneHolder(o object, have, skipped []string) {
	kept := p.have.builtInRoles(o.name, p.have.identities[o.name], have)
	switch d := Compare(true, have, kept); {
	case !d.Changed:
	case o.name == p.have.caller:
		p.plan.Unlisted = append(p.plan.Unlisted, o.change(d))
		p.warnf("your own roles are never pruned: list %s under holders", o.name)
	case p.have.identities[o.name].Kind == enroll.Client && isOnlyBackup(have):
		p.plan.Unlisted = append(p.plan.Unlisted, o.change(d))
		p.warnf("%s may be a backup runner, and is never pruned: list it under holders, with [] if it is none", o.name)
	case p.prune(o.change(d)):
		p.after.holders[o.name] = kept
		p.setHolder(o, have, kept)

		if i := slices.IndexFunc(skipped, func(name string) bool { return isMisspelling(name, o.name) }); i >= 0 {
			line := p.want.lines[object{Holders, skipped[i]}]
			p.refusef("line %d: %s does not exist, and %s would lose its roles: "+
				"correct the name, or list %[3]s with []", line, skipped[i], o.name)
		}
	}
}

// isMisspelling reports whether two names differ only in case, in one byte, or by two swapped bytes.
func isMisspelling(a, b string) bool {
	a, b = strings.ToLower(a), strings.ToLower(b)
	for a != "" && b != "" && a[0] == b[0] {
		a, b = a[1:], b[1:]
	}
	for a != "" && b != "" && a[len(a)-1] == b[len(b)-1] {
		a, b = a[:len(a)-1], b[:len(b)-1]
	}
	return max(len(a), len(b)) < 2 || (len(a) == 2 && len(b) == 2 && a[0] == b[1] && a[1] == b[0])
}

func isOnlyBackup(roles []string) bool { return slices.Equal(roles, []string{auth.BackupRole}) }

// builtInRoles returns those of a holder's roles that Muster itself grants, and that need no entry. For a
// user, id is zero.
func (s *state) builtInRoles(name string, id enroll.Identity, roles []string) (builtIn []string) {
	isAdminProfile := id.Kind == enroll.Client && id.Token == ""
	isRunner := id.Kind == enroll.Client && strings.HasPrefix(id.Name, auth.BackupNamePrefix)
	for _, role := range roles {
		switch {
		case role == auth.Root && (name == auth.Root || isAdminProfile),
			role == auth.BackupRole && isRunner,
			s.isLinkRole(role) && (id.Kind == enroll.Link || name == role):
			builtIn = append(builtIn, role)
		}
	}
	return builtIn
}

// warnOfTokens warns of the tokens that would grant what the file does not.
func (p *rightsPlanner) warnOfTokens() {
	for _, t := range p.have.tokens {
		user := enroll.User(t.Kind, t.Name)
		builtIn := p.have.builtInRoles(user, enroll.Identity{Kind: t.Kind, Name: t.Name, Token: t.ID}, t.Roles)
		extra := MissingFrom(t.Roles, union(builtIn, p.want.holders[user]))
		if len(extra) > 0 && t.Group == "" && (t.Name != "" || !isOnlyBackup(t.Roles)) {
			if t.Name == "" {
				user = "any new " + string(t.Kind)
			}
			p.warnf("an unused token grants %s to %s, which the file does not; 'muster ctl token revoke %s' ends it",
				strings.Join(extra, ", "), user, t.ID)
		}
	}
}
