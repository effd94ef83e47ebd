package replay

import (
	"bytes"
	"fmt"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// regainedAccess describes the access that restored grants and later does not. It compares the
// states, so it omits what was withdrawn and then granted again.
func regainedAccess(restored, later *auth.State) []string {
	var list findings
	if later.Enabled && !restored.Enabled {
		list.addf("authentication was enabled")
	}
	for _, u := range restored.Users() {
		now := later.User(string(u.Name))
		if now == nil {
			list.addf("user %s was deleted", u.Name)
			continue
		}
		if len(u.Password) > 0 && !bytes.Equal(u.Password, now.Password) {
			list.addf("user %s got another password", u.Name)
		}
		list.addLost("user "+string(u.Name), "role", u.Roles, now.Roles)
	}
	for _, r := range restored.Roles() {
		list.addRole(r, later.Role(string(r.Name)))
	}
	for _, g := range restored.Groups() {
		if now := later.Group(g.Group); now == nil {
			list.addf("host group %s was deleted", g.Group)
		} else {
			list.addRights("host group "+g.Group, *g, *now)
		}
	}
	for _, id := range restored.Identities() {
		list.addIdentity(restored, later, id)
	}
	return list
}

type findings []string

func (f *findings) addf(format string, args ...any) { *f = append(*f, fmt.Sprintf(format, args...)) }

func (f *findings) addLost(holder, what string, had, has []string) {
	for _, name := range had {
		if !slices.Contains(has, name) {
			f.addf("%s lost the %s %s", holder, what, name)
		}
	}
}

func (f *findings) addRights(holder string, had, has enroll.Rights) {
	f.addLost(holder, "role", had.Roles, has.Roles)
	f.addLost(holder, "local role", had.LocalRoles, has.LocalRoles)
	if !slices.Contains(has.Services, "*/*") {
		f.addLost(holder, "service", had.Services, has.Services)
	}
}

func (f *findings) addRole(had, has *authpb.Role) {
	if has == nil {
		f.addf("role %s was deleted", had.Name)
		return
	}
	now := auth.Granted(has.KeyPermission...)
	for _, p := range had.KeyPermission {
		if p.PermType != authpb.Permission_WRITE && now.Read(p.Key, p.RangeEnd) != nil {
			f.addf("role %s lost the permission to read %s", had.Name, describeKeys(p))
		}
		if p.PermType != authpb.Permission_READ && now.Write(p.Key, p.RangeEnd) != nil {
			f.addf("role %s lost the permission to write %s", had.Name, describeKeys(p))
		}
	}
}

func describeKeys(p *authpb.Permission) string {
	if len(p.RangeEnd) == 0 {
		return fmt.Sprintf("%q", p.Key)
	}
	return fmt.Sprintf("[%q, %q)", p.Key, p.RangeEnd)
}

func (f *findings) addIdentity(restored, later *auth.State, id *enroll.Identity) {
	_, isMembers := enroll.MemberOfAdmin(id.Name)
	isMembers = id.Kind == enroll.Member || isMembers && id.Kind == enroll.Client
	switch now := later.Identity(id.User()); {
	case id.Revoked != 0 || now == nil:
	case now.Revoked != 0 || slices.Contains(now.Former, id.Key):
		if !isMembers { // those come and go with the members
			f.addf("the key of %s was replaced or revoked", id.User())
		}
	case id.Group == "" || id.Group != now.Group:
		f.addRights(id.User(), restored.Resolve(id.Rights), later.Resolve(now.Rights))
	}
}
