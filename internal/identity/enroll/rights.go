package enroll

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
)

// A Role is a role with all of its permissions. It is also part of a replicated command.
type Role struct {
	Name        string       `json:"name"`
	Permissions []Permission `json:"permissions,omitempty"`
}

// A Permission has the fields of etcd's authpb.Permission.
type Permission struct {
	Type int32  `json:"type,omitempty"`
	Key  []byte `json:"key"`
	End  []byte `json:"end,omitempty"`
}

// NewRole returns the role with the given permissions.
func NewRole(name string, permissions []*authpb.Permission) *Role {
	r := &Role{Name: name}
	for _, p := range permissions {
		r.Permissions = append(r.Permissions, Permission{int32(p.GetPermType()), p.GetKey(), p.GetRangeEnd()})
	}
	return r
}

// AllowsService reports whether one of the patterns covers another, in the form of Rights.Services.
func AllowsService(patterns []string, pattern string) bool {
	ns, _, _ := strings.Cut(pattern, "/")
	return slices.ContainsFunc(patterns, func(p string) bool { return p == pattern || p == ns+"/*" || p == "*/*" })
}

// Losers returns who may have registered a host's instance of a service, and could not if next
// replaced the host's rights r. That is some of its Unix users, or else "" for the host as a whole.
// An instance under the agent's lease counts too, because the agent may keep it for a user.
func (r Rights) Losers(service string, next Rights) (names []string) {
	for _, u := range r.UnixUsers {
		if AllowsService(u.Services, service) && !AllowsService(next.UnixGrant(u.Name).Services, service) {
			names = append(names, u.Name)
		}
	}
	if names == nil && AllowsService(r.Services, service) && !AllowsService(next.Services, service) {
		return []string{""}
	}
	return names
}

// A SetRequest creates or replaces a Role, or the Rights of a host group.
type SetRequest[T Role | Rights] struct {
	Want   T    `json:"want"`
	DryRun bool `json:"dry_run,omitempty"`
	// Force allows the withdrawal of services that have instances.
	Force bool `json:"force,omitempty"`
}

// A SetResponse describes the effect of a SetRequest.
type SetResponse[T Role | Rights] struct {
	Before  *T   `json:"before,omitempty"` // nil if it did not exist
	Changed bool `json:"changed,omitempty"`
	// After is the resulting group, which may keep more than was asked for. It is nil for a role, and
	// from members of releases without Unix users.
	After *T `json:"after,omitempty"`
	// Running lists the withdrawn services that have instances, as NAMESPACE/SERVICE. Without Force,
	// nothing was changed then.
	Running []string `json:"running,omitempty"`
}

// A Holder is someone or something that has roles.
type Holder struct {
	Kind       string   `json:"kind"` // user, identity, group or token
	Name       string   `json:"name"` // for a token, its ID
	Roles      []string `json:"roles,omitempty"`
	LocalRoles []string `json:"local_roles,omitempty"`
	Group      string   `json:"group,omitempty"` // the host group from which the roles come

	// UnixUsers lists the users that have the role. In the list for all roles, only a group has them,
	// with all of their roles and services.
	UnixUsers []UnixUser `json:"unix_users,omitempty"`
}

// A Reinstatement makes a shared token usable again, or for longer. It is also part of a replicated command.
type Reinstatement struct {
	Token string `json:"token"` // the ID
	// TTL is the token's new lifetime. If it is zero, the token gets its previous lifetime again, unless it
	// is suspended and has not expired.
	TTL time.Duration `json:"ttl,omitempty"`
}

// IsShared reports whether the token enrolls several hosts of any name.
func (g *Grant) IsShared() bool { return g.Kind == Agent && g.Name == "" && g.Uses > 1 }

// Lifetime returns the TTL with which the token was created or last extended.
func (g *Grant) Lifetime() time.Duration {
	return time.Duration(g.Expires - cmp.Or(g.Extended, g.Created))
}
