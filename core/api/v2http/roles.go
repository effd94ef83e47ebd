package v2http

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/base/interval"
)

// grants lists the paths that may be read and written. A trailing star matches any suffix.
type grants struct {
	KV struct {
		Read  []string `json:"read"`
		Write []string `json:"write"`
	} `json:"kv"`
}

func (g *grants) empty() bool { return g.len() == 0 }

func (g *grants) len() int {
	if g == nil {
		return 0
	}
	return len(g.KV.Read) + len(g.KV.Write)
}

// maxChanges bounds the auth changes in one request, since each is a separate Raft proposal.
const maxChanges = 1000

var errTooManyChanges = authError(http.StatusBadRequest, "A request may name at most %d roles or permissions: split it into several requests", maxChanges)

// role is the JSON form of a role, in both requests and responses.
type role struct {
	Role   string  `json:"role"`
	Grants grants  `json:"permissions"`
	Grant  *grants `json:"grant,omitempty"`
	Revoke *grants `json:"revoke,omitempty"`
}

var errGuest = authError(http.StatusForbidden, "Cannot grant permissions to the role guest, because Muster does not support guest access: add a user, or leave authentication disabled")

// A span is a v3 key range.
type span struct{ key, end string }

// everything is the range of all keys, including keys that are not valid v2 paths.
var everything = span{"\x00", "\x00"}

// spanOf converts a v2 permission path to a key range.
func spanOf(path string) (span, error) {
	prefix, all := strings.CutSuffix(path, "*")
	switch {
	case path == "*":
		return everything, nil
	case !strings.HasPrefix(path, "/"):
		return span{}, authError(http.StatusBadRequest, "No key can match %q: a path must begin with a slash, or be * for all keys", path)
	case all:
		end, _ := interval.Prefix([]byte(prefix)).End() // a prefix with a slash always has an end
		return span{prefix, end}, nil
	}
	return span{path, ""}, nil
}

// String returns s as a v2 permission path, or as [from,to) if it is neither a key nor a prefix.
func (s span) String() string {
	if s.end == "" {
		return s.key
	}
	if s == everything {
		return "*"
	}
	if same, err := spanOf(s.key + "*"); err == nil && same == s {
		return s.key + "*"
	}
	return fmt.Sprintf("[%s,%s)", s.key, s.end)
}

// A permissionSet maps each range of a role to the access that the role grants.
type permissionSet map[span]kind

type kind int

const (
	reading kind = 1 << iota
	writing
)

func (k kind) String() string { return map[kind]string{reading: "read", writing: "write"}[k] }

// v3 converts a non-zero kind to a v3 permission type.
func (k kind) v3() authpb.Permission_Type {
	return map[kind]authpb.Permission_Type{reading: authpb.Permission_READ, writing: authpb.Permission_WRITE, reading | writing: authpb.Permission_READWRITE}[k]
}

func permissionSetOf(permissions []*authpb.Permission) permissionSet {
	o := permissionSet{}
	for _, p := range permissions {
		k := reading | writing
		switch p.PermType {
		case authpb.Permission_READ:
			k = reading
		case authpb.Permission_WRITE:
			k = writing
		}
		o[span{string(p.Key), string(p.RangeEnd)}] = k
	}
	return o
}

// grants returns the permissions in the v2 format.
func (o permissionSet) grants() (g grants) {
	g.KV.Read, g.KV.Write = []string{}, []string{}
	for s, k := range o {
		if k&reading != 0 {
			g.KV.Read = append(g.KV.Read, s.String())
		}
		if k&writing != 0 {
			g.KV.Write = append(g.KV.Write, s.String())
		}
	}
	slices.Sort(g.KV.Read)
	slices.Sort(g.KV.Write)
	return g
}

// change adds the permissions in g to o if add is true, and otherwise removes them. Removing an
// absent permission is not an error.
func (o permissionSet) change(g *grants, add bool) error {
	if g == nil {
		return nil
	}
	for k, paths := range map[kind][]string{reading: g.KV.Read, writing: g.KV.Write} {
		for _, p := range paths {
			s, err := spanOf(p)
			switch {
			case err != nil:
				return err
			case !add:
				o[s] &^= k
			case o[s]&k != 0:
				return authError(http.StatusConflict, "Granting duplicate %s permission %s", k, p)
			default:
				o[s] |= k
			}
		}
	}
	return nil
}

// findRole returns the named role. The root role always exists, and the guest role exists while
// authentication is enabled.
func (h *Handler) findRole(q *http.Request, name string) (role, error) {
	r, err := h.users.RoleGet(q.Context(), &pb.AuthRoleGetRequest{Role: name})
	missing := isRPCError(err, rpctypes.ErrGRPCRoleNotFound)
	switch {
	case err != nil && !missing:
		return role{}, err
	case name == root:
		all := []string{"/*"}
		r := role{Role: root}
		r.Grants.KV.Read, r.Grants.KV.Write = all, all
		return r, nil
	case missing:
		if on, err := h.authEnabled(q); err != nil || !on || name != guest {
			return role{}, cmp.Or(err, authError(http.StatusNotFound, "Role %s does not exist.", name))
		}
	}
	return role{Role: name, Grants: permissionSetOf(r.GetPerm()).grants()}, nil
}

func (h *Handler) getRole(q *http.Request, name string) (int, any, error) {
	r, err := h.findRole(q, name)
	return http.StatusOK, r, err
}

func (h *Handler) listRoles(q *http.Request, _ string) (int, any, error) {
	list, err := h.users.RoleList(q.Context(), &pb.AuthRoleListRequest{})
	if err != nil {
		return 0, nil, err
	}
	names := append(list.Roles, root)
	slices.Sort(names)
	var all []role
	for _, name := range slices.Compact(names) {
		r, err := h.findRole(q, name)
		if err != nil {
			return 0, nil, err
		}
		all = append(all, r)
	}
	return http.StatusOK, map[string][]role{"roles": all}, nil
}

// putRole creates a role, or changes the permissions of an existing one.
func (h *Handler) putRole(q *http.Request, name string) (int, any, error) {
	var c role
	if err := readJSON(q, &c); err != nil {
		return 0, nil, err
	}
	changes := !c.Grant.empty() || !c.Revoke.empty()
	switch {
	case c.Role != name:
		return 0, nil, httpx.Errorf(http.StatusBadRequest, "Role JSON name does not match the name in the URL")
	case c.Grants.len()+c.Grant.len()+c.Revoke.len() > maxChanges:
		return 0, nil, errTooManyChanges
	case changes && !c.Grants.empty():
		return 0, nil, httpx.Errorf(http.StatusBadRequest, "Role JSON contains both permissions and grant/revoke")
	case name == root:
		return 0, nil, errRootRole
	case name == guest && (!changes || !c.Grant.empty()):
		return 0, nil, errGuest
	}
	if !changes {
		return h.addRole(q, c)
	}
	return h.changeRole(q, c)
}

var errRootRole = authError(http.StatusForbidden, "Cannot modify role root: is root role.")

func (h *Handler) addRole(q *http.Request, c role) (int, any, error) {
	want := permissionSet{}
	if err := want.change(&c.Grants, true); err != nil {
		return 0, nil, err
	}
	_, err := h.users.RoleAdd(q.Context(), &pb.AuthRoleAddRequest{Name: c.Role})
	if isRPCError(err, rpctypes.ErrGRPCRoleAlreadyExist) {
		err = authError(http.StatusConflict, "Role %s already exists.", c.Role)
	}
	if err == nil {
		err = h.setPermissions(q, c.Role, permissionSet{}, want)
	}
	return http.StatusCreated, role{Role: c.Role, Grants: want.grants()}, err
}

func (h *Handler) changeRole(q *http.Request, c role) (int, any, error) {
	r, err := h.users.RoleGet(q.Context(), &pb.AuthRoleGetRequest{Role: c.Role})
	missing := isRPCError(err, rpctypes.ErrGRPCRoleNotFound)
	if missing && c.Role != guest {
		return 0, nil, authError(http.StatusNotFound, "Role %s doesn't exist.", c.Role)
	}
	if err != nil && !missing {
		return 0, nil, err
	}
	before := permissionSetOf(r.GetPerm())
	after := maps.Clone(before)
	if err := errors.Join(after.change(c.Grant, true), after.change(c.Revoke, false)); err != nil {
		return 0, nil, err
	}
	maps.DeleteFunc(after, func(_ span, k kind) bool { return k == 0 })
	// A change without effect is an error, except for the guest role. Revoking that role's
	// permissions is a standard etcd setup step, so it must succeed.
	if maps.Equal(before, after) && c.Role != guest {
		return 0, nil, authError(http.StatusBadRequest, "Role not updated. Use grant/revoke to update the role.")
	}
	err = h.setPermissions(q, c.Role, before, after)
	return http.StatusOK, role{Role: c.Role, Grants: after.grants()}, err
}

// setPermissions replaces the permissions of a role. It revokes the unwanted permissions first, and
// then grants the new ones.
func (h *Handler) setPermissions(q *http.Request, name string, before, want permissionSet) error {
	for s := range before {
		if want[s] != 0 {
			continue
		}
		revoked := &pb.AuthRoleRevokePermissionRequest{Role: name, Key: []byte(s.key), RangeEnd: []byte(s.end)}
		if _, err := h.users.RoleRevokePermission(q.Context(), revoked); err != nil {
			return err
		}
	}
	for s, k := range want {
		if before[s] == k {
			continue
		}
		granted := &authpb.Permission{PermType: k.v3(), Key: []byte(s.key), RangeEnd: []byte(s.end)}
		if _, err := h.users.RoleGrantPermission(q.Context(), &pb.AuthRoleGrantPermissionRequest{Name: name, Perm: granted}); err != nil {
			return err
		}
	}
	return nil
}

func (h *Handler) deleteRole(q *http.Request, name string) (int, any, error) {
	if name == root {
		return 0, nil, errRootRole
	}
	_, err := h.users.RoleDelete(q.Context(), &pb.AuthRoleDeleteRequest{Role: name})
	if isRPCError(err, rpctypes.ErrGRPCRoleNotFound) {
		err = authError(http.StatusNotFound, "Role %s doesn't exist.", name)
	}
	return http.StatusOK, nil, err
}
