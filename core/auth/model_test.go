package auth_test

import (
	"cmp"
	"encoding/base64"
	"errors"
	"fmt"
	"maps"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

type span struct{ key, end string }

func (s span) has(key string) bool {
	return key == s.key || key > s.key && (s.end == "\x00" || key < s.end)
}

var (
	names   = []string{"ann", "root", "zoe", ""}
	spans   = []span{{"a", ""}, {"a", "b"}, {"b", "c"}, {"a", "c"}, {"b", "\x00"}, {"c", ""}}
	invalid = []span{{"", "b"}, {"b", "b"}, {"b", "a"}, {"b", "\x00\x00"}}
	// probes holds each range bound, and one key between each pair of bounds.
	probes = []string{"0", "a", "a1", "b", "b1", "c", "c1"}
)

type user struct {
	hash       string
	noPassword bool
	roles      map[string]bool
	added      uint64
}

type grant struct {
	span
	kind authpb.Permission_Type
}

// model stores users and roles in plain maps.
type model struct {
	on       bool
	revision uint64
	users    map[string]*user
	roles    map[string][]grant
}

func pick[T any](by byte, of ...T) T { return of[int(by)%len(of)] }

func errIf(failed bool, err error) error {
	if failed {
		return err
	}
	return nil
}

// change returns the first non-nil error, or applies f if there is none.
func (m *model) change(f func(), errs ...error) error {
	err := cmp.Or(errs...)
	if err == nil {
		m.revision++
		f()
	}
	return err
}

// step applies a step to the model and fills in the equivalent request.
func (m *model) step(s modeltest.Step, r *pb.InternalRaftRequest) error {
	name, role := pick(s[1], names...), pick(s[1]>>2, "dev", "dev", "dev", "web", "web", "root", "root", "")
	u := m.users[name]
	grants, isRole := m.roles[role]
	noUser, noRole := errIf(u == nil, auth.ErrUserNotFound), errIf(!isRole, auth.ErrRoleNotFound)
	g := grant{pick(s[2], slices.Concat(spans, spans, invalid)...), authpb.Permission_Type(s[3] % 3)}
	at := slices.IndexFunc(grants, func(o grant) bool { return o.span == g.span })
	hash := fmt.Sprint(s[2])
	plain, sent := "", base64.StdEncoding.EncodeToString([]byte(hash))
	switch s[3] % 8 {
	case 0:
		plain = "secret"
	case 1:
		sent = "?"
	}
	malformed := errIf(s[3]%8 < 2, auth.ErrMalformed)
	switch s[0] % 24 {
	case 0, 1, 2:
		r.AuthEnable = &pb.AuthEnableRequest{}
		root := m.users["root"]
		m.on = root != nil && root.roles["root"]
		return cmp.Or(errIf(root == nil, auth.ErrRootUserNotExist), errIf(!m.on, auth.ErrRootRoleNotExist))
	case 3:
		r.AuthDisable = (&pb.AuthDisableRequest{})
		if !m.on {
			return nil
		}
		return m.change(func() { m.on = false })
	case 4, 5:
		r.AuthUserAdd = &pb.AuthUserAddRequest{Name: name, Password: plain, HashedPassword: sent}
		if s[2]%3 == 0 {
			r.AuthUserAdd.Options, hash, malformed = &authpb.UserAddOptions{NoPassword: true}, "", nil
		}
		return m.change(func() { m.users[name] = &user{hash, hash == "", map[string]bool{}, m.revision} },
			errIf(name == "", auth.ErrUserEmpty), errIf(u != nil, auth.ErrUserExists), malformed)
	case 6:
		r.AuthUserDelete = &pb.AuthUserDeleteRequest{Name: name}
		return m.change(func() { delete(m.users, name) }, errIf(m.on && name == "root", auth.ErrInvalidManagement), noUser)
	case 7:
		r.AuthUserChangePassword = &pb.AuthUserChangePasswordRequest{Name: name, Password: plain, HashedPassword: sent}
		if u != nil && u.noPassword {
			hash, malformed = "", nil
		}
		return m.change(func() { u.hash = hash }, noUser, malformed)
	case 8, 9, 10, 11:
		r.AuthUserGrantRole = (&pb.AuthUserGrantRoleRequest{User: name, Role: role})
		if u != nil && u.roles[role] {
			return nil
		}
		return m.change(func() { u.roles[role] = true }, noUser, errIf(role != "root", noRole))
	case 12, 13:
		r.AuthUserRevokeRole = &pb.AuthUserRevokeRoleRequest{Name: name, Role: role}
		return m.change(func() { delete(u.roles, role) },
			errIf(m.on && name == "root" && role == "root", auth.ErrInvalidManagement), noUser, errIf(u != nil && !u.roles[role], auth.ErrRoleNotGranted))
	case 14, 15:
		r.AuthRoleAdd = &pb.AuthRoleAddRequest{Name: role}
		return m.change(func() { m.roles[role] = nil }, errIf(role == "", auth.ErrRoleEmpty), errIf(isRole, auth.ErrRoleExists))
	case 16:
		r.AuthRoleDelete = &pb.AuthRoleDeleteRequest{Role: role}
		return m.change(func() {
			delete(m.roles, role)
			for _, u := range m.users {
				delete(u.roles, role)
			}
		}, errIf(m.on && role == "root", auth.ErrInvalidManagement), noRole)
	case 17, 18:
		r.AuthRoleRevokePermission = &pb.AuthRoleRevokePermissionRequest{Role: role, Key: []byte(g.key), RangeEnd: []byte(g.end)}
		return m.change(func() { m.roles[role] = slices.Delete(grants, at, at+1) }, noRole, errIf(at < 0, auth.ErrPermissionNotGranted))
	}
	if s[3] < 8 {
		return auth.ErrMalformed // an empty request
	}
	r.AuthRoleGrantPermission = (&pb.AuthRoleGrantPermissionRequest{Name: role})
	if s[3] < 16 {
		return auth.ErrPermissionNotGiven
	}
	r.AuthRoleGrantPermission.Perm = &authpb.Permission{PermType: g.kind, Key: []byte(g.key), RangeEnd: []byte(g.end)}
	return m.change(func() {
		if at >= 0 {
			grants[at] = g
			return
		}
		m.roles[role] = slices.SortedStableFunc(slices.Values(append(grants, g)), func(a, b grant) int { return cmp.Compare(a.key, b.key) })
	}, errIf(slices.Contains(invalid, g.span), auth.ErrInvalidManagement), noRole)
}

func (m *model) String() string {
	text := fmt.Sprintln(m.on, m.revision)
	for _, name := range slices.Sorted(maps.Keys(m.users)) {
		u := m.users[name]
		text += fmt.Sprintln(name, u.hash, u.noPassword, slices.Sorted(maps.Keys(u.roles)))
	}
	for _, name := range slices.Sorted(maps.Keys(m.roles)) {
		text += fmt.Sprintln(name, m.roles[name])
	}
	return text
}

// describe formats a state in the same way as model.String.
func describe(s *auth.State) string {
	text := fmt.Sprintln(s.Enabled, s.Revision)
	for _, u := range s.Users() {
		text += fmt.Sprintln(string(u.Name), string(u.Password), u.Options.NoPassword, u.Roles)
	}
	for _, r := range s.Roles() {
		var grants []grant
		for _, p := range r.KeyPermission {
			grants = append(grants, grant{span{string(p.Key), string(p.RangeEnd)}, p.PermType})
		}
		text += fmt.Sprintln(string(r.Name), grants)
	}
	return text
}

// compareUser compares all permissions of one user with the model.
func (m *model) compareUser(s *auth.State, name string) error {
	u, nobody := m.users[name], errIf(name == "", auth.ErrUserEmpty)
	all := !m.on || u != nil && u.roles["root"]
	if got, want := s.Added(name), cmp.Or(u, &user{}).added; got != want {
		return fmt.Errorf("added at %d, want %d", got, want)
	}
	if err := s.CheckAdmin(name); !errors.Is(err, errIf(!all, cmp.Or(nobody, errIf(u == nil, auth.ErrUserNotFound), auth.ErrPermissionDenied))) {
		return fmt.Errorf("as administrator: %w", err)
	}
	a, refused := s.Access(name, m.revision)
	if !errors.Is(refused, errIf(m.on && u == nil, cmp.Or(nobody, auth.ErrPermissionDenied))) {
		return fmt.Errorf("access: %w", refused)
	}
	if _, err := s.Access(name, m.revision-1); !errors.Is(err, errIf(m.on, cmp.Or(nobody, auth.ErrOldRevision))) {
		return fmt.Errorf("access at the previous revision: %w", err)
	}
	if later, _ := s.Access(name, m.revision+1); later != a {
		return errors.New("access differs for a caller who is ahead of this member")
	}
	if a == nil {
		return nil
	}
	var grants []grant
	if !all {
		for role := range u.roles {
			grants = append(grants, m.roles[role]...)
		}
	}
	return compareAccess(a, all, grants)
}

// compareAccess checks reading and writing of each span, key by key.
func compareAccess(a *auth.Access, all bool, grants []grant) error {
	if a.All() != all {
		return fmt.Errorf("All() = %t", a.All())
	}
	for _, s := range spans {
		key, end := []byte(s.key), []byte(s.end)
		r := interval.Of(key, end)
		for _, got := range []struct {
			kind  authpb.Permission_Type
			err   error
			parts []interval.Range
		}{{authpb.READ, a.Read(key, end), a.Readable(r)}, {authpb.READ, a.ReadRange(r), a.Readable(r)}, {authpb.WRITE, a.Write(key, end), a.Writable(r)}} {
			whole := true
			for _, p := range probes {
				open := all || slices.ContainsFunc(grants, func(g grant) bool { return g.has(p) && (g.kind == got.kind || g.kind == authpb.READWRITE) })
				whole = whole && (open || !s.has(p))
				if slices.ContainsFunc(got.parts, func(r interval.Range) bool { return r.Contains([]byte(p)) }) != (open && s.has(p)) {
					return fmt.Errorf("%s of %q: parts %v, but %s is open: %t", got.kind, s, got.parts, p, open)
				}
			}
			if !errors.Is(got.err, errIf(!whole, auth.ErrPermissionDenied)) {
				return fmt.Errorf("%s of %q: %w, want allowed: %t", got.kind, s, got.err, whole)
			}
		}
	}
	return nil
}

// restored encodes s as records and restores a State from them. It leaves the records unsorted and
// without default options, as a snapshot written by another program might.
func restored(s *auth.State) *auth.State {
	var users []*authpb.User
	for _, u := range slices.Backward(s.Users()) {
		u = proto.CloneOf(u)
		slices.Reverse(u.Roles)
		if !u.Options.NoPassword {
			u.Options = nil
		}
		users = append(users, u)
	}
	roles := slices.Clone(s.Roles())
	slices.Reverse(roles)
	return auth.Restore(s.Enabled, s.Revision, users, roles)
}

func play(_ *testing.T, h *modeltest.History) error {
	m, state := &model{revision: 1, users: map[string]*user{}, roles: map[string][]grant{}}, auth.New()
	for s, more := h.Next(); more; s, more = h.Next() {
		before, r := m.String(), new(pb.InternalRaftRequest)
		want := m.step(s, r)
		h.Logf("%v: %v", r, want)
		next, err := state.Apply(r)
		if !errors.Is(err, want) {
			return fmt.Errorf("Apply returned %w", err)
		}
		next = cmp.Or(next, state)
		switch after := m.String(); {
		case describe(state) != before:
			return errors.New("the previous state was modified")
		case describe(next) != after:
			return fmt.Errorf("the state is\n%swant\n%s", describe(next), after)
		case (next == state) != (after == before), (next.Sum() == state.Sum()) != (after == before):
			return fmt.Errorf("state changed from %v to %v; want unchanged = %t", state, next, after == before)
		case next == state:
			continue
		}
		again := restored(next)
		if again.Sum() != next.Sum() || describe(again) != describe(next) {
			return fmt.Errorf("%v is restored as %v", next, again)
		}
		state = next
		if s[0] >= 216 {
			h.Logf("restart")
			state = again
			for name, u := range m.users {
				u.added = 0
				if len(state.User(name).Password) == 0 {
					u.added = m.revision - min(m.revision, uint64(len(state.User(name).Roles))+1)
				}
			}
		}
		for _, name := range names {
			if err := m.compareUser(state, name); err != nil {
				return fmt.Errorf("user %q: %w", name, err)
			}
		}
	}
	return nil
}

func TestUsersAndRolesChangeAsInTheModel(t *testing.T) {
	modeltest.Check(t, modeltest.Size{Steps: 500, Runs: 8}, play, simbug.AccessForgotten)
}

func TestReadsAllowsOnlyReadingPrefix(t *testing.T) {
	if err := compareAccess(auth.Reads("a"), false, []grant{{span{"a", "b"}, authpb.READ}}); err != nil {
		t.Error(err)
	}
}

func TestACheckpointWithoutUsersGivesTheStateOfANewCluster(t *testing.T) {
	if s := auth.Restore(false, 0, nil, nil); s.Revision != 1 || s.Sum() != 0 {
		t.Error(s)
	}
	for _, s := range []*auth.State{auth.Restore(true, 1, nil, nil), auth.Restore(false, 2, nil, nil)} {
		if s.Sum() == 0 {
			t.Errorf("%v has the same checksum as a new cluster's state", s)
		}
	}
}
