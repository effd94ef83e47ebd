package enroll

import (
	"slices"
	"strings"
)

// AdminName is the name of the client in the admin profile, which --init and --new-admin-profile write on
// a member's machine.
const AdminName = "admin"

const memberAdminPrefix = "admin-on-"

// AdminOf returns the name of a member's own administrator, which is revoked with the member.
func AdminOf(member string) string { return memberAdminPrefix + member }

// MemberOfAdmin returns the member in a result of AdminOf. It returns false for any other name.
func MemberOfAdmin(name string) (member string, ok bool) {
	return strings.CutPrefix(name, memberAdminPrefix)
}

// IsAdmin reports whether the identity has the root role, and is not revoked.
func (i *Identity) IsAdmin() bool { return i.Revoked == 0 && slices.Contains(i.Roles, "root") }

// FindAdminProfile returns the identity of the admin profile, or nil if that has no root access. If --init
// wrote the profile, first is the member whose name enrolled first. Otherwise any member may have written it.
func FindAdminProfile(ids []*Identity) (admin, first *Identity) {
	for _, id := range ids {
		if id.Kind == Client && id.Name == AdminName && id.Token == "" && id.IsAdmin() {
			admin = id
		}
		if id.Kind == Member && (first == nil || id.Number < first.Number) {
			first = id
		}
	}
	if admin == nil || admin.Number > 2 || len(admin.Former) > 0 {
		return admin, nil
	}
	return admin, first
}
