package inspect

import (
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A holder adds the rights that do not come from roles. The list for one role omits them.
type holder struct {
	enroll.Holder
	// For is the kind of an identity, or of those that a token enrolls.
	For      enroll.Kind `json:"for,omitempty"`
	Services []string    `json:"services,omitempty"`
}

// listHolders returns the holders of a role. Without one, it returns each identity that is not revoked,
// each host group, and each token that is usable or suspended. That includes those without roles, such as
// a member's token, which gives full control. Hosts come last, because there may be thousands.
func listHolders(s *auth.State, role string, now int64) []holder {
	all := []holder{}
	if role != "" {
		for _, h := range s.Holders(role, now) {
			all = append(all, holder{Holder: h})
		}
		return all
	}

	add := func(kind, name string, enrolls enroll.Kind, r enroll.Rights) {
		h := enroll.Holder{Kind: kind, Name: name, Group: r.Group, UnixUsers: r.UnixUsers} // only a group's own
		r = s.Resolve(r)
		h.Roles, h.LocalRoles = r.Roles, r.LocalRoles
		all = append(all, holder{h, enrolls, r.Services})
	}
	addIdentities := func(hosts bool) {
		for _, id := range s.Identities() {
			if id.Revoked == 0 && (id.Kind == enroll.Agent) == hosts {
				add("identity", id.User(), id.Kind, id.Rights)
			}
		}
	}

	addIdentities(false)
	for _, g := range s.Groups() {
		rights := *g
		rights.Group = ""
		add("group", g.Group, "", rights)
	}
	for _, g := range s.Grants() {
		token := *g
		token.Suspended = false // it may be reinstated
		if token.IsUsable(now) {
			add("token", g.ID, g.Kind, g.Rights)
		}
	}
	addIdentities(true)
	return all
}
