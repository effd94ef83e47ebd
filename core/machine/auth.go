package machine

import (
	"bytes"
	"fmt"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/pbwire"
)

// A Login records that a user has authenticated and may now use a token. It is not part of the
// replicated state. Instead, each member that applies the login passes this record to
// Config.LoggedIn.
type Login struct {
	User string
	// Auth holds the users and roles at the time of the login.
	Auth *auth.State
	// Digest is the digest of the token. The token itself is never written to the raft log.
	Digest []byte
	// Time is when the leader accepted the login, in Unix nanoseconds.
	Time int64
}

func (m *Machine) applyAuth(body []byte, now int64, want bool) ([]byte, error) {
	var r pb.InternalRaftRequest
	if err := proto.Unmarshal(body, &r); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrMalformed, err)
	}
	apply := m.auth.Apply
	if m.level >= RightsSince {
		apply = func(r *pb.InternalRaftRequest) (*auth.State, error) { return m.auth.ApplyWithIdentities(r, now) }
	}
	next, err := apply(&r)
	if err != nil {
		return nil, err
	}
	if next != m.auth {
		m.auth = next
		m.hash.fold(effectAuth, next.Revision, next.Sum())
	}
	return emptyReply(want), nil
}

// applyAuthenticate records a login. It rejects the login if the password was checked before the
// last auth change, because that change may have replaced the password. The reply holds the log
// entry's index. A member that does not recognize the token can use the index to detect that it has
// not applied the login yet.
func (m *Machine) applyAuthenticate(c *Encoded, index uint64, want bool) ([]byte, error) {
	login := c.Decode()
	switch {
	case !m.auth.Enabled:
		return nil, auth.ErrNotEnabled
	case login.AuthRevision != m.auth.Revision:
		return nil, auth.ErrOldRevision
	case !m.auth.MayLogIn(login.User):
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

// authPairs returns the contents of etcd's three auth buckets.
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

// authLoader collects the contents of the three auth buckets.
type authLoader struct {
	enabled  bool
	revision uint64
	users    []*authpb.User
	roles    []*authpb.Role
	// enrollment holds the records of auth.State.EnrollmentRecords, from the bucket "muster".
	enrollment []auth.Record
}

func (r *authLoader) readSetting(k, v []byte) (err error) {
	switch string(k) {
	case authEnabledKey:
		r.enabled = len(v) == 1 && v[0] != 0
	case authRevisionKey:
		r.revision, err = parseUint64(k, v)
	}
	return err
}

func (r *authLoader) readUser(k, v []byte) error {
	u := new(authpb.User)
	r.users = append(r.users, u)
	return readRecord(k, v, u)
}

func (r *authLoader) readRole(k, v []byte) error {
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
		err = fmt.Errorf("the name %q in the record does not match the record's key", into.GetName())
	}
	if err != nil {
		return fmt.Errorf("%w: %q: %w", ErrBadCheckpoint, k, err)
	}
	return nil
}
