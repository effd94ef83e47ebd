package settings

import (
	"cmp"
	"maps"
	"slices"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/sdk"
)

// A keyRange has the form of a range in etcd's API.
type keyRange struct{ key, end string }

// unbounded is both the smallest key and the end of a range without an upper bound.
const unbounded = "\x00"

func prefixRange(prefix string) keyRange {
	return keyRange{cmp.Or(prefix, unbounded), sdk.PrefixEnd(prefix)}
}

func (r keyRange) isEmpty() bool {
	return r.key == "" || (r.end != "" && r.end != unbounded && r.end <= r.key)
}

// permissions holds the permissions of a role, with one type for each range.
type permissions map[keyRange]authpb.Permission_Type

// newPermissions returns the permissions that the lists grant together. etcd once stored ranges that
// begin with the empty key or hold no key, which cannot be granted again in that form.
func newPermissions(lists ...[]*authpb.Permission) permissions {
	p := permissions{}
	for _, perm := range slices.Concat(lists...) {
		r := keyRange{string(perm.Key), string(perm.RangeEnd)}
		if r.end != "" {
			r.key = cmp.Or(r.key, unbounded)
		}
		if _, known := authpb.Permission_Type_name[int32(perm.PermType)]; known && !r.isEmpty() {
			p.grant(r, perm.PermType)
		}
	}
	return p
}

func (p permissions) grant(r keyRange, t authpb.Permission_Type) {
	if old, ok := p[r]; ok && old != t {
		t = authpb.Permission_READWRITE
	}
	p[r] = t
}

// covers reports whether p has each permission of other.
func (p permissions) covers(other permissions) bool {
	return maps.Equal(p, newPermissions(p.list(), other.list()))
}

func (p permissions) ranges() []keyRange {
	return slices.SortedFunc(maps.Keys(p), func(a, b keyRange) int {
		return cmp.Or(cmp.Compare(a.key, b.key), cmp.Compare(a.end, b.end))
	})
}

func (p permissions) list() (list []*authpb.Permission) {
	for _, r := range p.ranges() {
		list = append(list, &authpb.Permission{PermType: p[r], Key: []byte(r.key), RangeEnd: []byte(r.end)})
	}
	return list
}

func (p permissions) describe() []string { return DescribeRole(enroll.NewRole("", p.list())) }

// UniteRights returns the permissions that two lists grant together.
func UniteRights(a, b []*authpb.Permission) []*authpb.Permission { return newPermissions(a, b).list() }

// CoversRights reports whether a has each permission of b, on the same range.
func CoversRights(a, b []*authpb.Permission) bool { return newPermissions(a).covers(newPermissions(b)) }

// CompareRoles returns how a stored role, which is nil if it does not exist, differs from want.
func CompareRoles(stored *pb.AuthRoleGetResponse, want []*authpb.Permission) Difference {
	before, after := newPermissions(stored.GetPerm()), newPermissions(want)
	d := Compare(stored != nil, before.describe(), after.describe())
	d.Changed = d.Changed || !maps.Equal(before, after) // two ranges may have one description
	return d
}

// DescribeRole returns a line such as "read PREFIX" for each permission.
func DescribeRole(r *enroll.Role) (rights []string) {
	verbs := map[authpb.Permission_Type]string{
		authpb.Permission_READ: "read", authpb.Permission_WRITE: "only write", authpb.Permission_READWRITE: "write",
	}
	for _, p := range r.Permissions {
		kind := authpb.Permission_Type(p.Type)
		if auth.IsAuditPermission(&authpb.Permission{PermType: kind, Key: p.Key, RangeEnd: p.End}) {
			rights = append(rights, "list everyone's rights, as an auditor")
			continue
		}

		keys, end := string(p.Key), string(p.End)
		switch {
		case end == "":
			keys = "the key " + keys
		case end == "\x00" && keys <= "\x00":
			keys = "all keys"
		case end == "\x00":
			keys = "all keys from " + keys
		case end != sdk.PrefixEnd(keys):
			keys = "the keys from " + keys + " up to " + end
		}
		rights = append(rights, verbs[kind]+" "+keys)
	}
	return rights
}
