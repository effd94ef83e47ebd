package replay

import (
	"bytes"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// findings describe the access that a restore gives back.
type findings struct {
	logins []string // who can log in again
	rights []string // what they may do again
}

func (f *findings) addLoginf(format string, args ...any) {
	f.logins = append(f.logins, fmt.Sprintf(format, args...))
}

func (f *findings) addRightf(format string, args ...any) {
	f.rights = append(f.rights, fmt.Sprintf(format, args...))
}

// lines returns each finding once. The logins come first, because they are the most dangerous.
func (f *findings) lines() []string {
	slices.Sort(f.logins)
	slices.Sort(f.rights)
	return slices.Compact(slices.Concat(f.logins, f.rights))
}

// compare adds the access that restored grants and later does not. It compares the states, so it
// omits what was withdrawn and then granted again.
func (f *findings) compare(restored, later *auth.State) {
	if later.Enabled && !restored.Enabled {
		f.addLoginf("authentication was enabled")
	}
	for _, u := range restored.Users() {
		now := later.User(string(u.Name))
		if now == nil {
			f.addLoginf("user %s was deleted", u.Name)
			continue
		}
		if len(u.Password) > 0 && !bytes.Equal(u.Password, now.Password) {
			f.addLoginf("user %s got another password", u.Name)
		}
		f.addLost("user "+string(u.Name), "role", u.Roles, now.Roles, auth.Root)
	}
	for _, r := range restored.Roles() {
		f.addRole(r, later.Role(string(r.Name)))
	}
	for _, g := range restored.Groups() {
		if now := later.Group(g.Group); now == nil {
			f.addRightf("host group %s was deleted", g.Group)
		} else {
			f.addRights("host group "+g.Group, *g, *now)
		}
	}
	for _, id := range restored.Identities() {
		f.addIdentity(restored, later, id)
	}
}

// addLost adds the names in had that has lacks. The name all includes every other.
func (f *findings) addLost(holder, what string, had, has []string, all string) {
	for _, name := range had {
		if !slices.Contains(has, name) && !slices.Contains(has, all) {
			f.addRightf("%s lost the %s %s", holder, what, name)
		}
	}
}

func (f *findings) addRights(holder string, had, has enroll.Rights) {
	f.addLost(holder, "role", had.Roles, has.Roles, auth.Root)
	f.addLost(holder, "local role", had.LocalRoles, has.LocalRoles, auth.Root)
	f.addLost(holder, "service", had.Services, has.Services, "*/*")
	for _, u := range had.UnixUsers {
		now, who := has.UnixGrant(u.Name), "Unix user "+u.Name+" of "+holder
		f.addLost(who, "local role", u.Roles, now.Roles, auth.Root)
		f.addLost(who, "service", u.Services, now.Services, "*/*")
	}
}

// addRole adds one line with all permissions that the role has lost.
func (f *findings) addRole(had, has *authpb.Role) {
	if has == nil {
		f.addRightf("role %s was deleted", had.Name)
		return
	}
	now := auth.Granted(has.KeyPermission...)
	var lost []string
	for _, p := range had.KeyPermission {
		var verbs []string
		if p.PermType != authpb.Permission_WRITE && now.Read(p.Key, p.RangeEnd) != nil {
			verbs = append(verbs, "read")
		}
		if p.PermType != authpb.Permission_READ && now.Write(p.Key, p.RangeEnd) != nil {
			verbs = append(verbs, "write")
		}
		if len(verbs) > 0 {
			lost = append(lost, strings.Join(verbs, " and ")+" "+describeKeys(p))
		}
	}
	if len(lost) > 0 {
		f.addRightf("role %s lost the permission to %s", had.Name, strings.Join(lost, ", to "))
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
			f.addLoginf("the key of %s was replaced or revoked", id.User())
		}
	case id.Group == "" || id.Group != now.Group:
		f.addRights(id.User(), restored.Resolve(id.Rights), later.Resolve(now.Rights))
	}
}
