package machine

import (
	"bytes"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/pbwire"
)

// Login says that a user has proved who he is, and may do so from now on by a token.
// It is no part of the state: Config.LoggedIn hears of it, on each member.
type Login struct {
	User string
	// Auth is users and roles as they were then.
	Auth *auth.State
	// Digest is that of the token, which itself never stands in a log.
	Digest []byte
	// Time is when the leader took the login on, unix nanoseconds.
	Time int64
}

func (m *Machine) applyAuth(body []byte, want bool) ([]byte, error) {
	var r pb.InternalRaftRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	next, err := m.auth.Apply(&r)
	if err != nil {
		return nil, err
	}
	if next != m.auth {
		m.auth = next
		m.hash.fold(effectAuth, next.Revision, next.Sum())
	}
	return emptyReply(want), nil
}

// applyAuthenticate refuses who was checked before the last change, which may have been one
// of his password. Its reply is the entry's index: a member that doesn't know the
// token yet knows by it whether it only has to catch up.
func (m *Machine) applyAuthenticate(c *Encoded, index uint64, want bool) ([]byte, error) {
	login := c.Decode()
	switch {
	case !m.auth.Enabled:
		return nil, auth.ErrNotEnabled
	case login.AuthRevision != m.auth.Revision:
		return nil, auth.ErrOldRevision
	case m.auth.User(login.User) == nil:
		return nil, auth.ErrFailed
	}
	if m.loggedIn != nil {
		m.loggedIn(Login{User: login.User, Auth: m.auth, Digest: bytes.Clone(login.Body), Time: c.Time})
	}
	if !want {
		return nil, nil
	}
	return pbwire.AppendInt(nil, 1, int64(index)), nil
}

// authPairs gives users and roles as etcd keeps them.
func (v *View) authPairs() (settings, users, roles pairs) {
	enabled := []byte{0}
	if v.Auth.Enabled {
		enabled[0] = 1
	}
	settings = pairs{{authEnabledKey, enabled}, {authRevisionKey, be64(v.Auth.Revision)}}
	for _, u := range v.Auth.Users() {
		users = append(users, pair{string(u.Name), auth.Encode(u)})
	}
	for _, r := range v.Auth.Roles() {
		roles = append(roles, pair{string(r.Name), auth.Encode(r)})
	}
	return settings, users, roles
}

// restoringAuth collects what the three buckets say.
type restoringAuth struct {
	enabled  bool
	revision uint64
	users    []*authpb.User
	roles    []*authpb.Role
}

func (r *restoringAuth) setting(k, v []byte) (err error) {
	switch string(k) {
	case authEnabledKey:
		r.enabled = len(v) == 1 && v[0] != 0
	case authRevisionKey:
		r.revision, err = number(k, v)
	}
	return err
}

func (r *restoringAuth) user(k, v []byte) error {
	u := new(authpb.User)
	r.users = append(r.users, u)
	return readRecord(k, v, u)
}

func (r *restoringAuth) role(k, v []byte) error {
	role := new(authpb.Role)
	r.roles = append(r.roles, role)
	return readRecord(k, v, role)
}

func readRecord(k, v []byte, into interface {
	proto.Message
	GetName() []byte
},
) error {
	err := proto.Unmarshal(v, into)
	if err == nil && string(into.GetName()) != string(k) {
		err = fmt.Errorf("it is %q by its content", into.GetName())
	}
	if err != nil {
		return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, k, err)
	}
	return nil
}
