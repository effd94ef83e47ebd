package auth_test

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/spec"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/testutil/modeltest"
)

// A dice turns the bytes of a step into choices.
type dice uint32

func roll[T any](d *dice, options ...T) T {
	*d = *d*1664525 + 1013904223
	return options[int(*d>>16)%len(options)]
}

// An enrollmentRun applies the same steps to a State and to the specification.
type enrollmentRun struct {
	h     *modeltest.History
	state *auth.State
	model *spec.Enrollment
	now   int64
	seen  map[string]bool // the outcomes so far
}

var (
	modelUsers = []string{"agent:a", "agent:b", "client:a", "client:b", "member:a", "link:a"}
	modelKeys  = []enroll.Digest{key("1"), key("2"), key("3"), key("4"), key("5"), key("6"), key("7"), key("8"), key("9"), key("10"), key("11")}
)

func rollRights(d *dice, kind enroll.Kind) (r enroll.Rights) {
	if kind != enroll.Member || roll(d, false, false, true) {
		r.Roles = roll(d, nil, nil, []string{"r"}, []string{"r", "r"}, []string{"root", "r"}, []string{"root"})
	}
	if kind == enroll.Agent || roll(d, 0, 1, 2, 3, 4, 5, 6, 7) == 0 {
		r.Services = roll(d, nil, []string{"*/*"}, []string{"shop/*", "default/web"}, []string{"a/b"}, []string{roll(d, "*/web", "web", "a/b/c", "A/b", "a/")})
	}
	if kind == enroll.Agent && roll(d, true, false) {
		r = enroll.Rights{Group: roll(d, "g", "g", "h")}
	}
	if kind == enroll.Agent || roll(d, 0, 1, 2, 3, 4, 5, 6, 7) == 0 {
		r.Ephemeral = roll(d, 0, 0, time.Minute, time.Minute, time.Minute, time.Minute, -1)
	}
	if roll(d, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9) == 0 {
		r.UnixUsers = rollUnixUsers(d)
	}
	return r
}

// rollUnixUsers returns nil, an empty list, or grants that may repeat a name.
func rollUnixUsers(d *dice) []enroll.UnixUser {
	users := roll(d, nil, []enroll.UnixUser{})
	for range roll(d, 0, 0, 1, 1, 2) {
		users = append(users, enroll.UnixUser{
			Name:     roll(d, "u", "u", "u", "v", "v", roll(d, "v", "", "u:v")),
			Roles:    roll(d, nil, nil, []string{"r"}, []string{roll(d, "r", "r", "root", auth.BackupRole, "missing")}),
			Services: roll(d, nil, []string{"a/b"}, []string{"shop/*", roll(d, "a/b", "a/c", "a/")}),
		})
	}
	return users
}

func rollGroupChange(d *dice, token string) *enroll.GroupChange {
	lists := func() enroll.Rights {
		roles := [][]string{nil, nil, nil, nil, {"r"}, {"r"}, {"r", "r"}, {roll(d, "root", auth.BackupRole, "missing")}}
		if users := rollUnixUsers(d); users != nil && roll(d, true, true, false) {
			return enroll.Rights{UnixUsers: users, Services: roll(d, nil, nil, []string{"a/b"})}
		}
		return enroll.Rights{Roles: roll(d, roles...), LocalRoles: roll(d, roles...), Services: roll(d, nil, nil, []string{"a/b"}, []string{"shop/*", roll(d, "a/b", "a/")})}
	}
	c := &enroll.GroupChange{Name: roll(d, "g", "g", "g", "g", "h", "h", "G")}
	switch roll(d, "create", "create", "grant", "withdraw", "join", "join", "delete") {
	case "create":
		c.Create, c.Grant = true, lists()
	case "grant":
		c.Grant = lists()
	case "withdraw":
		c.Withdraw = lists()
	case "join":
		c.Hosts, c.Token = roll(d, nil, []string{"a"}, []string{"a", "b"}), roll(d, "", token)
	default:
		c.Delete = true
	}
	return c
}

func (r *enrollmentRun) rollChange(d *dice) (c auth.Change) {
	user, k := roll(d, modelUsers...), roll(d, modelKeys...)
	kind, name, _ := enroll.ParseUser(user)
	if id := r.state.Identity(user); id != nil && roll(d, true, false, false) {
		k = id.Key
	}
	if roll(d, 0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11) == 0 {
		kind, name, k = roll(d, kind, kind, "host"), roll(d, name, "A", "a b"), roll(d, k, k, "00")
	}
	id := roll(d, "0", "1", "2", "3", "4", "5", "6", "7", "8", "9", "a", "b", "c", "d", "e", "f", "x")
	switch roll(d, "create", "create", "create", "redeem", "redeem", "redeem", "redeem", "redeem", "revoke", "add", "report", "rest", "group", "group", "free", "free", "forget") {
	case "group":
		c.Group = rollGroupChange(d, id)
	case "free":
		c.Free = r.rollHost(d, k)
	case "forget":
		c.Forget = r.rollHost(d, k)
	case "create":
		c.CreateToken = &auth.NewToken{
			Grant: enroll.Grant{ID: id, Secret: k, Kind: kind, Name: roll(d, "", name), Rights: rollRights(d, kind), Uses: roll(d, 1, 1, 2, 9, 9, 9, 0), Used: 5},
			TTL:   roll(d, time.Hour, time.Hour, 50*day, 50*day, 365*day, 365*day, 365*day+1, 0),
		}
	case "redeem":
		c.Redeem = &auth.Redemption{Token: id, Secret: k, Kind: kind, Name: name, Key: k}
		if grants := r.state.Grants(); len(grants) > 0 && id > "1" {
			g := roll(d, grants...)
			c.Redeem.Token, c.Redeem.Secret, c.Redeem.Kind = g.ID, g.Secret, roll(d, kind, g.Kind, g.Kind, g.Kind)
		}
	case "revoke":
		c.Revoke = user
	case "add":
		c.Add = &enroll.Identity{Kind: kind, Name: name, Key: k, Rights: rollRights(d, kind), Number: 99, Revoked: 1}
	case "report":
		c.Report = &auth.Report{
			User: user, Key: k, Generation: roll[uint64](d, 1, 2, 3), NotAfter: roll[int64](d, 1, 2),
		}
	default:
		if c.RevokeToken = roll(d, id, ""); c.RevokeToken == "" {
			t := trust(roll[uint64](d, 0, 1, 2, 3))
			t.Phase, t.Other = roll(d, "", "", enroll.Issuing, "x"), roll(d, nil, nil, &enroll.Authority{Client: []byte("c"), Peer: []byte("p"), Exposed: []string{name}})
			c.SetTrust = &auth.TrustChange{Previous: roll[uint64](d, 0, 1, 2, 3), Trust: t}
			if c.SetTrust.Reset = roll(d, false, false, true); c.SetTrust.Reset {
				c.SetTrust.Trust.Replaced = []enroll.Digest{k}
			}
		}
	}
	return c
}

// rollHost returns a host with its own key, or rarely with the given one.
func (r *enrollmentRun) rollHost(d *dice, other enroll.Digest) *auth.HostKey {
	h := &auth.HostKey{User: roll(d, "agent:a", "agent:b"), Key: other}
	if id := r.state.Identity(h.User); id != nil {
		h.Key = roll(d, id.Key, id.Key, id.Key, other)
	}
	return h
}

func (r *enrollmentRun) accounts() spec.Accounts {
	return spec.NewAccounts(r.state.Enabled, r.state.Users(), r.state.Roles())
}

// checkStanding checks that all identities of an earlier state are unchanged if the standing is.
func (r *enrollmentRun) checkStanding(before *auth.State) error {
	for _, id := range before.Identities() {
		if r.state.Standing() == before.Standing() && !reflect.DeepEqual(r.state.Identity(id.User()), id) {
			return fmt.Errorf("the standing hides a change of %s", id.User())
		}
	}
	return nil
}

func (r *enrollmentRun) change(d *dice) (failure error) {
	c, user := r.rollChange(d), roll(d, "root", "root", "root", "root", "root", "", "", "client:a", "agent:a")
	if roll(d, 0, 1, 2, 3, 4, 5, 6) == 0 {
		c = r.rollLevel5(d)
	}
	want := r.model.Apply(r.accounts(), c.Encode(), user, r.now)
	r.h.Logf("%s by %q: %+v", c.Encode()[1:], user, want)
	r.seen[want.Refusal] = true
	before := records(r.state)
	defer func(before *auth.State) { failure = cmp.Or(failure, r.checkStanding(before)) }(r.state)
	next, err := r.state.ApplyChange(c.Encode(), user, r.now, 1)
	next = cmp.Or(next, r.state)
	got := spec.Outcome{Refusal: string(codeOf(err)), RaisesRevision: next.Revision != r.state.Revision}
	if err != nil && got.Refusal == "" && errors.Is(err, r.state.CheckAdmin(user)) {
		got.Refusal = spec.Denied
	}
	switch same := records(next) == before; {
	case got != want:
		return fmt.Errorf("the outcome is %+v (%w)", got, err)
	case records(r.state) != before:
		return errors.New("the previous state was modified")
	case c.SetRole != nil: // roles are not among the records
	case (next == r.state) != same, (next.Sum() == r.state.Sum()) != same:
		return fmt.Errorf("the state changed from %v to %v; want unchanged = %t", r.state, next, same)
	}
	r.state = next
	if err == nil && c.SetRole != nil {
		return r.checkRole(c.SetRole)
	}
	return nil
}

// manage changes the ordinary users and roles.
func (r *enrollmentRun) manage(d *dice) error {
	user := roll(d, modelUsers...)
	request := roll(d,
		&pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: user}},
		&pb.InternalRaftRequest{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: user}},
		&pb.InternalRaftRequest{AuthUserDelete: &pb.AuthUserDeleteRequest{Name: user}},
		&pb.InternalRaftRequest{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: "r"}},
		&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}},
		&pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: "r"}},
		&pb.InternalRaftRequest{AuthDisable: &pb.AuthDisableRequest{}},
	)
	if !r.state.Enabled {
		request = &pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}
	}
	r.h.Logf("%v", request)
	next, err := r.state.Apply(request)
	if taken := (request.AuthUserAdd != nil || request.AuthUserDelete != nil) && r.model.Has(user); errors.Is(err, auth.ErrIdentity) != taken {
		return fmt.Errorf("the error is %w; want ErrIdentity = %t", err, taken)
	}
	if kept := request.AuthRoleDelete != nil && r.model.KeepsRole("r"); errors.Is(err, auth.ErrRoleRefused) != kept {
		return fmt.Errorf("the error is %w; want ErrRoleRefused = %t", err, kept)
	}
	if err == nil && request.AuthRoleDelete != nil {
		r.model.DeleteRole("r")
	}
	r.state = cmp.Or(next, r.state)
	return nil
}

// compare checks the tables, and that callers are admitted according to them.
func (r *enrollmentRun) compare(d *dice) error {
	s := r.state
	if err := r.model.Compare(s.Identities(), s.Grants(), s.Groups(), s.Trust()); err != nil {
		return err
	}
	again, err := restored(s).RestoreEnrollment(s.EnrollmentRecords())
	if err != nil || again.Sum() != s.Sum() || records(again) != records(s) {
		return fmt.Errorf("%v is restored as %v, %w", s, again, err)
	}
	for _, user := range []string{"agent:a", "agent:b", "local:a", "local:b", "local:a:u", "local:a:v:shared"} {
		if got, want := s.User(user).GetRoles(), r.model.Roles(user); !slices.Equal(got, want) {
			return fmt.Errorf("%s has the roles %q, want %q", user, got, want)
		}
	}
	for _, user := range modelUsers {
		k, got := roll(d, modelKeys...), enroll.Code("")
		if refusal := s.Refuse(user, k); refusal != nil {
			got = refusal.Code
		}
		if want := r.model.Check(user, string(k)); string(got) != want || s.Admits(user, k) != (want == "") {
			return fmt.Errorf("%s with key %s is refused with %q, want %q", user, k, got, want)
		}
		// The restored state has cached nothing.
		cached, err := s.Access(user, s.Revision)
		fresh, freshErr := again.Access(user, s.Revision)
		if !errors.Is(err, freshErr) || err == nil && cached.All() != fresh.All() {
			return fmt.Errorf("the cached access of %s is stale: %w", user, err)
		}
	}
	if roll(d, 0, 1, 2, 3, 4, 5, 6, 7) == 0 {
		r.state = again
	}
	return nil
}

func (r *enrollmentRun) step(s modeltest.Step) (err error) {
	d := dice(s[1])<<16 | dice(s[2])<<8 | dice(s[3])
	switch {
	case s[0] < 200:
		err = r.change(&d)
	case s[0] < 218:
		err = r.changeRole(&d)
	case s[0] < 220:
		r.h.Logf("restore a backup of level 5")
		r.model.RestoreAndSuspend()
		r.state = r.state.WithTokensSuspended()
	case s[0] < 240:
		err = r.manage(&d)
	case s[0] < 255:
		wait := roll(&d, time.Hour, time.Hour, -time.Hour, 30*day, 90*day)
		r.h.Logf("wait %v", wait)
		r.now += int64(wait)
	default:
		r.h.Logf("restore a backup")
		r.model.Restore()
		r.state = r.state.WithoutUnspentTokens()
	}
	return cmp.Or(err, r.compare(&d))
}

func TestEnrollmentChangesAsInTheModel(t *testing.T) {
	t.Parallel()
	seen := map[string]bool{}
	modeltest.Check(t, modeltest.Size{Steps: 400, Runs: 8}, func(t *testing.T, h *modeltest.History) error {
		r := &enrollmentRun{h: h, state: newCluster(t).State, model: spec.NewEnrollment(), now: start, seen: seen}
		for s, more := h.Next(); more; s, more = h.Next() {
			if err := r.step(s); err != nil {
				return err
			}
		}
		return nil
	})
	missing := slices.DeleteFunc([]enroll.Code{
		"", spec.Denied, enroll.Malformed, enroll.TokenUnknown, enroll.TokenExpired, enroll.TokenSpent, enroll.TokenRevoked,
		enroll.TokenMismatch, enroll.NameTaken, enroll.IdentityUnknown, enroll.IdentityRevoked, enroll.Unavailable,
	}, func(c enroll.Code) bool { return seen[string(c)] })
	if len(seen) > 0 && len(missing) > 0 && !testing.Short() {
		t.Errorf("no step had the outcomes %q", missing)
	}
}

func FuzzChange(f *testing.F) {
	c := newCluster(f)
	g := c.token(enroll.Grant{Kind: enroll.Agent, Uses: 2})
	c.must(redemption(g, "a", "1"))
	for _, seed := range []auth.Change{
		{CreateToken: &auth.NewToken{Grant: enroll.Grant{ID: "ab", Secret: key("s"), Kind: enroll.Agent, Uses: 1, Rights: enroll.Rights{Roles: []string{"r"}, Services: []string{"a/*"}}}, TTL: 1}},
		{RevokeToken: g.ID},
		redemption(g, "b", "2"),
		{Add: &enroll.Identity{Kind: enroll.Client, Name: "c", Key: key("3")}},
		{Revoke: "agent:a"},
		{Report: &auth.Report{User: "agent:a", Key: key("1"), Generation: 1}},
		{SetTrust: &auth.TrustChange{Trust: trust(1)}},
		{Group: &enroll.GroupChange{Name: "g", Create: true, Grant: enroll.Rights{LocalRoles: []string{"r"}}, Hosts: []string{"a"}, Token: g.ID}},
		{Free: &auth.HostKey{User: "agent:a", Key: key("1")}},
	} {
		f.Add(seed.Encode(), "root", start)
	}
	before := records(c.State)
	f.Fuzz(func(t *testing.T, body []byte, user string, now int64) {
		next, err := c.ApplyChange(body, user, now, 1)
		if records(c.State) != before {
			t.Fatal("the previous state was modified")
		}
		if err != nil {
			if codeOf(err) == "" && !errors.Is(err, c.CheckAdmin(user)) && (!errors.Is(err, auth.ErrUnknownFormat) || body[0] == 1) {
				t.Fatalf("unexpected error: %v", err)
			}
			return
		}
		// Whatever is accepted must survive a checkpoint.
		if again, err := restored(next).RestoreEnrollment(next.EnrollmentRecords()); err != nil || again.Sum() != next.Sum() {
			t.Fatalf("%v is restored as %v, %v", next, again, err)
		}
	})
}

func (r *enrollmentRun) rollLevel5(d *dice) (c auth.Change) {
	switch grants := r.state.Grants(); roll(d, "role", "group", "token", "token") {
	case "role":
		c.SetRole = &enroll.Role{Name: roll(d, "r", "r", "r", "root")}
		for range roll(d, 0, 1, 2) {
			p := enroll.Permission{Type: roll[int32](d, 0, 0, 2, 3), Key: []byte("b")}
			p.End = []byte(roll(d, "", "c", "a"))
			c.SetRole.Permissions = append(c.SetRole.Permissions, p)
		}
	case "group":
		c.Group = rollGroupChange(d, "0")
		c.Group.Replace = true
	default:
		c.Reinstate = &enroll.Reinstatement{Token: "x", TTL: roll(d, 0, 0, time.Hour, -1)}
		for range min(len(grants), 8) {
			if g := roll(d, grants...); g.IsShared() || c.Reinstate.Token == "x" {
				c.Reinstate.Token = g.ID
			}
		}
	}
	return c
}

func (r *enrollmentRun) checkRole(role *enroll.Role) error {
	var want []spec.Permission
	for _, p := range role.Permissions {
		want = append(want, spec.Permission(p))
	}
	if got := r.accounts().Permissions[role.Name]; !spec.SamePermissions(got, want) {
		return fmt.Errorf("the role has the permissions %v", got)
	}
	return nil
}

// changeRole grants or withdraws a role of an identity.
func (r *enrollmentRun) changeRole(d *dice) error {
	user, role, grant := roll(d, modelUsers...), roll(d, "r", "root"), roll(d, true, false)
	if !r.model.Has(user) {
		return nil
	}
	request := &pb.InternalRaftRequest{AuthUserRevokeRole: &pb.AuthUserRevokeRoleRequest{Name: user, Role: role}}
	if grant {
		request = &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: user, Role: role}}
	}
	r.h.Logf("%v", request)
	next, err := r.state.ApplyWithIdentities(request, r.now)
	if want := r.model.ChangeRole(r.accounts(), user, role, grant, r.now); want != (err == nil) {
		return fmt.Errorf("the error is %w; want accepted = %t", err, want)
	}
	r.state = cmp.Or(next, r.state)
	return nil
}
