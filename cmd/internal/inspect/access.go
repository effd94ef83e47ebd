package inspect

import (
	"cmp"
	"context"
	"net/http"
	"time"

	"github.com/musterhq/muster/cmd/internal/inspect/explain"
	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
)

type identity struct {
	UsersOn  bool     `json:"users_on"`
	User     string   `json:"user"`
	Root     bool     `json:"root"`
	Auditor  bool     `json:"auditor,omitempty"` // the caller is not root, but may list everyone's rights
	Roles    []string `json:"roles"`
	Member   string   `json:"member"`
	Quorum   bool     `json:"quorum"`
	ReadOnly bool     `json:"read_only,omitempty"` // the caller presented a read-only token
	// Readable and Writable are nil if the caller may read or write every key.
	Readable []keyRange `json:"readable,omitzero"`
	Writable []keyRange `json:"writable,omitzero"`
}

// A keyRange holds the keys from Key up to, but not including, End. An empty End means no limit.
type keyRange struct {
	Key []byte `json:"key"`
	End []byte `json:"end"`
}

// tokenKey is the context key of the request's login token.
type tokenKey struct{}

// whoami answers from this member's own state, and so never waits for another member.
func (a *API) whoami(ctx context.Context, _ *query) (any, error) {
	v, user := a.node.View(), access.From(ctx).User
	if token, _ := ctx.Value(tokenKey{}).(string); token != "" && user != "" {
		// An open console polls this route, and a load balancer may move it to any other member.
		a.member.ShareLogin(token)
	}
	me := identity{
		UsersOn: v.Auth.Enabled, User: enroll.ShownUser(user), Root: v.Auth.CheckAdmin(user) == nil,
		Roles: append([]string{}, v.Auth.User(user).GetRoles()...),
	}
	if user != "" || !me.UsersOn {
		me.Member = explain.MemberName(v.Members, a.node.ID())
	}
	me.Quorum = a.node.Leader() != 0
	if !me.Root {
		me.Auditor = v.Auth.CheckAudit(user) == nil
		me.Readable = allowedRanges(v.Auth, user, (*auth.Access).Readable)
		me.Writable = allowedRanges(v.Auth, user, (*auth.Access).Writable)
	}
	if me.ReadOnly = access.From(ctx).ReadOnly; me.ReadOnly {
		me.Writable = []keyRange{}
	}
	return me, nil
}

// allowedRanges returns the ranges that allowedParts reports for user. The result is never nil.
func allowedRanges(state *auth.State, user string, allowedParts func(*auth.Access, interval.Range) []interval.Range) []keyRange {
	ranges := []keyRange{}
	granted, err := state.Access(user, state.Revision)
	if err != nil {
		return ranges // the caller is anonymous, or its certificate names no user
	}
	for _, part := range allowedParts(granted, prefix("")) {
		r := keyRange{Key: []byte(part.Begin()), End: []byte{}}
		if end, bounded := part.End(); bounded {
			r.End = []byte(end)
		}
		ranges = append(ranges, r)
	}
	return ranges
}

type permissionAnswer struct {
	Allowed bool          `json:"allowed"`
	Why     phrase.Phrase `json:"why"`
	Roles   []string      `json:"roles"`
}

func (a *API) may(ctx context.Context, q *query) (any, error) {
	action, keys := q.choice("action", "read", "write", "admin"), prefix(q.Get("key"))
	if !q.flag("prefix") && action != "admin" {
		keys = point(q.required("key"))
	}
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	state, user := r.view.Auth, cmp.Or(q.Get("user"), r.user)
	if user != r.user && state.CheckAudit(r.user) != nil {
		return nil, newError(http.StatusForbidden, "root")
	}
	access, err := state.Access(user, state.Revision)
	if err != nil {
		return nil, newError(http.StatusNotFound, "no_user", "user", user)
	}
	v, kind := permissionAnswer{Roles: []string{}}, "may.denied"
	switch {
	case !state.Enabled:
		v.Allowed, kind = true, "may.users_off"
	case state.CheckAdmin(user) == nil:
		v.Allowed, v.Roles, kind = true, []string{"root"}, "may.root"
	case action == "admin":
		kind = "may.not_root"
	default:
		keys = keys.Intersect(interval.From([]byte{0})) // exclude the empty key, which cannot exist
		allowedParts := (*auth.Access).Readable
		if action == "write" {
			allowedParts = (*auth.Access).Writable
		}
		for _, role := range state.User(user).GetRoles() {
			if len(allowedParts(auth.Granted(state.Role(role).GetKeyPermission()...), keys)) > 0 {
				v.Roles, kind = append(v.Roles, role), "may.partly"
			}
		}
		if v.Allowed = interval.Union(allowedParts(access, keys)...).Covers(keys); v.Allowed {
			kind = "may.granted"
		}
	}
	v.Why = phrase.New(kind, "user", user, "roles", v.Roles)
	return v, nil
}

type holderList struct {
	Holders []holder `json:"holders"`
	More    bool     `json:"more"`
}

// holders lists the holders of a role. Without one, it lists all identities, host groups and tokens.
func (a *API) holders(ctx context.Context, q *query) (any, error) {
	r, err := a.read(ctx, q)
	if err != nil {
		return nil, err
	}
	if r.view.Auth.CheckAudit(r.user) != nil {
		return nil, newError(http.StatusForbidden, "root")
	}
	all := listHolders(r.view.Auth, q.Get("role"), time.Now().UnixNano())
	return holderList{all[:min(len(all), MaxLimit)], len(all) > MaxLimit}, nil
}
