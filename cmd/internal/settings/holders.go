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
	"github.com/musterhq/muster/internal/base/termescape"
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
			continue
		}

		want = MissingFrom(want, p.skipUnearned(o, MissingFrom(want, have)))
		p.after.holders[name] = want
		if p.change(o, Compare(true, have, want)) {
			p.setHolder(o, have, want)
		}
	}

	for _, name := range unlisted(p.have.holders, p.want.holders) {
		p.pruneHolder(object{Holders, name}, p.have.holders[name], skipped)
	}
}

// skipUnearned records and returns those of a holder's new roles that its name does not justify. Anyone
// with a shared token can choose a name that the file lists.
func (p *rightsPlanner) skipUnearned(o object, added []string) (skipped []string) {
	id := p.have.identities[o.name]
	var reason string
	switch token, known := p.have.allTokens[id.Token]; {
	case id.Token == "": // a user, or a member's admin profile
	case !known && slices.Contains(added, auth.Root):
		skipped = []string{auth.Root}
		reason = "the cluster has forgotten its token, and it may have chosen its own name"
	case known && token.Name == "" && token.Uses > 1:
		skipped, reason = added, "it chose its own name, with the shared token "+token.ID
	}
	if len(skipped) == 0 {
		return nil
	}

	p.plan.Skipped = append(p.plan.Skipped, o.change(Compare(true, nil, skipped)))
	commands := make([]string, len(skipped))
	for i, role := range skipped {
		commands[i] = termescape.Command("muster ctl user grant-role %s", termescape.ShellArgs(o.name, role))
	}
	p.warnf("line %d: %s does not get %s, because %s; if it is the holder that you mean, run %s",
		p.want.lines[o], o.name, strings.Join(skipped, ", "), reason, strings.Join(commands, " and "))
	return skipped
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
