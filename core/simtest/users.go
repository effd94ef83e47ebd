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

// In runs with users, root turns them on and goes on changing what the user eve may
// write, who tries all the time. All other commands are root's.

const (
	eve      = "eve"
	evesRole = "hers"
)

// evesKeys are open to her by turns.
var evesKeys = [2]string{"eve/a", "eve/b"}

// logIn has eve given a token. That is refused if users have changed since her password was looked at.
func (c *client) logIn(m *member, revision uint64, token string) {
	c.call(m, "log in", "", func(id uint64) {
		m.handCommand(&machine.Command{Kind: machine.Authenticate, ID: id, Member: m.id, User: eve, AuthRevision: revision, Body: []byte(token)})
	}, func(o outcome, known bool) {
		if known && o.applied && (o.err == nil) != c.w.truth.tokens[token] || known && o.err == nil && !m.tokens[token] {
			c.w.fail("%s logs eve in with users of revision %d: %v; it knows of that: %v", m.name, revision, o.err, m.tokens[token])
		}
	})
}

// loggedIn is told of each login that a member applies.
func (m *member) loggedIn(l machine.Login) {
	token := string(l.Digest)
	m.tokens[token] = true
	if good, known := m.w.truth.tokens[token]; known && !good {
		m.w.fail("%s lets %s in, whose login came too late", m.name, l.User)
	}
}

// users is what a client does in such a run now and then.
func (c *client) users(m *member, value string) {
	view := m.n.View()
	if view.Auth.Enabled && c.w.chance(0.2) {
		c.logIn(m, view.Auth.Revision, value)
		return
	}
	if view.Auth.Enabled && c.w.chance(0.6) {
		key := evesKeys[c.w.rng.IntN(len(evesKeys))]
		c.call(m, "put by eve", "", func(id uint64) {
			body := c.w.truth.ask(commandID{m.id, id}, &pb.PutRequest{Key: []byte(key), Value: []byte(value)})
			m.handCommand(&machine.Command{Kind: machine.Put, ID: id, Member: m.id, User: eve, AuthRevision: view.Auth.Revision, Body: body})
		}, func(outcome, bool) {})
		return
	}
	req := c.change(view.Auth)
	c.call(m, "change users", "", func(id uint64) { m.propose(id, machine.AuthChange, req) }, func(outcome, bool) {})
}

// change is the next one on the way to a cluster with users, and then one of eve's
// permissions. The view may lag: then it is refused, by all alike.
func (c *client) change(s *auth.State) *pb.InternalRaftRequest {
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

// handCommand gives a member a command as it stands.
func (m *member) handCommand(c *machine.Command) {
	b := node.NewBatch(256, m.clock()+opTimeout)
	b.Add(c)
	m.step(func(s *node.Stepper) { s.Submit(b) })
}

// commandOf is a command of root's where there are users, whatever happens to them meanwhile.
func (m *member) commandOf(id uint64, kind machine.Kind, body []byte) *machine.Command {
	c := &machine.Command{Kind: kind, ID: id, Member: m.id, Body: body}
	if m.w.opts.users {
		c.User, c.AuthRevision = auth.Root, math.MaxUint64
	}
	return c
}

// authorized carries out a change of users and roles, and holds eve to them. They are
// followed here from the log alone, never by way of a checkpoint; what a request touches
// is for the machine's own tests. done tells that there is nothing left for the specification.
func (t *truth) authorized(by machine.Command, req proto.Message) (_ answer, done bool) {
	if r, ok := req.(*pb.InternalRaftRequest); ok {
		next, err := t.users.Apply(r)
		if err == nil {
			t.users = next
		}
		return answer{&pb.AuthEnableResponse{}, named(by, err)}, true
	}
	access, err := t.users.Access(by.User, by.AuthRevision)
	if r, ok := req.(*pb.PutRequest); ok && err == nil {
		err = access.Write(r.Key, nil)
	}
	if err != nil {
		return answer{err: named(by, err)}, true
	}
	return answer{}, false
}

// named says whom a refusal is for.
func named(by machine.Command, err error) error {
	if err != nil {
		err = fmt.Errorf("%s: %w", by.User, err)
	}
	return err
}
