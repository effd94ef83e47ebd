package simtest

import (
	"fmt"
	"math"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/core/node"
)

// In runs with users, root enables authentication and keeps changing the write permissions of the
// user eve, while eve keeps trying to write. All other commands run as root.

const (
	eve      = "eve"
	evesRole = "hers"
)

// evesKeys are the keys for which eve's permissions are granted and revoked.
var evesKeys = [2]string{"eve/a", "eve/b"}

// logIn requests a token for eve. The login must fail if the auth revision has changed since the
// password was checked.
func (c *client) logIn(m *member, revision uint64, token string) {
	c.call(m, "log in", "", func(id uint64) {
		m.submitCommand(&machine.Command{Kind: machine.Authenticate, ID: id, Member: m.id, User: eve, AuthRevision: revision, Body: []byte(token)})
	}, func(o outcome, known bool) {
		if known && o.applied && (o.err == nil) != c.w.oracle.tokens[token] || known && o.err == nil && !m.tokens[token] {
			c.w.fail("%s: unexpected result of eve's login at auth revision %d: %v (token recorded: %v)", m.name, revision, o.err, m.tokens[token])
		}
	})
}

// loggedIn is called for each login that the member applies.
func (m *member) loggedIn(l machine.Login) {
	token := string(l.Digest)
	m.tokens[token] = true
	if good, known := m.w.oracle.tokens[token]; known && !good {
		m.w.fail("%s accepted a stale login of %s", m.name, l.User)
	}
}

// authOp logs in as eve, writes as eve, or changes users and roles.
func (c *client) authOp(m *member, value string) {
	view := m.n.View()
	if view.Auth.Enabled && c.w.chance(0.2) {
		c.logIn(m, view.Auth.Revision, value)
		return
	}
	if view.Auth.Enabled && c.w.chance(0.6) {
		c.putAs(m, eve, view.Auth.Revision, value)
		return
	}
	req := c.nextAuthChange(view.Auth)
	c.call(m, "change users", "", func(id uint64) { m.propose(id, machine.AuthChange, req) }, func(outcome, bool) {})
}

// putAs writes one of eve's keys as a user who was authenticated at the given auth revision.
func (c *client) putAs(m *member, user string, revision uint64, value string) {
	key := evesKeys[c.w.rng.IntN(len(evesKeys))]
	c.call(m, "put by "+user, "", func(id uint64) {
		body := c.w.oracle.submit(commandID{m.id, id}, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
		m.submitCommand(&machine.Command{Kind: machine.Put, ID: id, Member: m.id, User: user, AuthRevision: revision, Body: body})
	}, func(outcome, bool) {})
}

// nextAuthChange returns the next step towards enabling authentication. Once that is enabled, it
// returns a change to eve's permissions. If the auth state s is stale, the change may be invalid,
// and all members must then reject it.
func (c *client) nextAuthChange(s *auth.State) *pb.InternalRaftRequest {
	key := []byte(evesKeys[c.w.rng.IntN(len(evesKeys))])
	switch {
	case s.User(auth.Root) == nil:
		return &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: auth.Root}}
	case len(s.User(auth.Root).Roles) == 0:
		return &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: auth.Root, Role: auth.Root}}
	case s.Role(evesRole) == nil:
		return &pb.InternalRaftRequest{AuthRoleAdd: &pb.AuthRoleAddRequest{Name: evesRole}}
	case s.User(eve) == nil:
		return &pb.InternalRaftRequest{AuthUserAdd: &pb.AuthUserAddRequest{Name: eve}}
	case len(s.User(eve).Roles) == 0:
		return &pb.InternalRaftRequest{AuthUserGrantRole: &pb.AuthUserGrantRoleRequest{User: eve, Role: evesRole}}
	case !s.Enabled:
		return &pb.InternalRaftRequest{AuthEnable: &pb.AuthEnableRequest{}}
	case c.w.chance(0.1):
		return &pb.InternalRaftRequest{AuthRoleDelete: &pb.AuthRoleDeleteRequest{Role: evesRole}}
	case c.w.chance(0.3):
		return &pb.InternalRaftRequest{AuthRoleRevokePermission: &pb.AuthRoleRevokePermissionRequest{Role: evesRole, Key: key}}
	}
	return &pb.InternalRaftRequest{AuthRoleGrantPermission: &pb.AuthRoleGrantPermissionRequest{
		Name: evesRole, Perm: &authpb.Permission{Key: key, PermType: authpb.Permission_READWRITE},
	}}
}

// submitCommand submits a complete command to the member.
func (m *member) submitCommand(c *machine.Command) {
	b := node.NewBatch(256, m.clock()+opTimeout)
	b.Add(c)
	m.w.writes.submit(m, c.ID)
	m.step(func(s *node.Stepper) { s.Submit(b) })
}

// commandOf builds a command. In runs with users, the command runs as root, with the highest
// possible auth revision so that it is never rejected as outdated.
func (m *member) commandOf(id uint64, kind machine.Kind, body []byte) *machine.Command {
	c := &machine.Command{Kind: kind, ID: id, Member: m.id, Body: body}
	if m.w.opts.users {
		c.User, c.AuthRevision = auth.Root, math.MaxUint64
	}
	return c
}

// authorized handles the authentication side of a request. If the request changes users or roles,
// it applies the change. Otherwise it checks the request's permissions. If the second result is
// true, the answer is final, and the request must not be passed on to the specification.
//
// The oracle's auth state comes only from the log, never from a checkpoint. Permissions are checked
// only for the keys of puts; core/machine's tests cover the other requests.
func (t *oracle) authorized(by machine.Command, req proto.Message) (_ answer, done bool) {
	if r, ok := req.(*pb.InternalRaftRequest); ok {
		t.changeRole(r, by.Time)
		next, err := t.users.ApplyWithIdentities(r, by.Time) // clients name identities only from level 5
		if err == nil {
			t.users = next
			if r.AuthRoleDelete != nil {
				t.enrollment.DeleteRole(r.AuthRoleDelete.Role)
			}
		}
		return answer{&pb.AuthEnableResponse{}, withUser(by, err)}, true
	}
	access, err := t.users.Access(by.User, by.AuthRevision)
	if r, ok := req.(*pb.PutRequest); ok && err == nil {
		err = access.Write(r.Key, nil)
	}
	if err != nil {
		return answer{err: withUser(by, err)}, true
	}
	return answer{}, false
}

// withUser prefixes a non-nil error with the name of the command's user.
func withUser(by machine.Command, err error) error {
	if err != nil {
		err = fmt.Errorf("%s: %w", by.User, err)
	}
	return err
}
