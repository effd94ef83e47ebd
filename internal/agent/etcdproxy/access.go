package etcdproxy

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/agent/authcache"
	"github.com/musterhq/muster/internal/binding"
	"github.com/musterhq/muster/internal/historyid"
	"github.com/musterhq/muster/internal/interval"
)

const (
	// pollInterval is how often the cluster is asked whether users or roles have changed.
	pollInterval = 2 * time.Second
	// confirmedFor is how long the cluster's word on a token holds while the cluster is reachable.
	confirmedFor = time.Second
)

var errUnconfirmed = status.Error(codes.Unavailable,
	"muster: the cluster is unreachable, and the agent has no confirmed permissions of this user on its copy")

// accessCache decides who may read the copies. It learns each user's permissions with that user's own token, and trusts them only for the
// version of users and roles that they were read at.
type accessCache struct {
	auth    pb.AuthClient
	binding *binding.Binding
	logins  *logins
	spans   []interval.Range // of the copies
	file    *authcache.File  // written only while writing is held
	hasher  *authcache.Hasher
	log     *slog.Logger

	state   atomic.Pointer[accessState]
	down    atomic.Bool  // the cluster did not answer the last question
	doubted atomic.Int64 // when a call that may have changed users last passed, in Unix nanoseconds
	writing sync.Mutex   // held while the state is replaced and saved
}

// accessState never changes once it is published.
type accessState struct {
	version  authcache.Epoch
	header   *pb.ResponseHeader // of the answer that gave the version; nil if nothing is known
	asked    time.Time          // zero if the state comes from the file
	accounts map[string]account // by user
}

func openAccess(p *Proxy, spans []interval.Range) *accessCache {
	a := &accessCache{
		auth: pb.NewAuthClient(p.cluster), logins: p.logins, spans: spans, binding: p.binding, log: p.cfg.Logger,
		file: authcache.NewFile(p.cfg.path(accountsFile), accountsFormat, p.cfg.Logger), hasher: authcache.NewHasher(),
	}
	a.state.Store(a.load())
	return a
}

// update publishes a changed copy of the state.
func (a *accessCache) update(change func(*accessState)) *accessState {
	a.writing.Lock()
	defer a.writing.Unlock()
	s := *a.state.Load()
	s.accounts = maps.Clone(s.accounts)
	change(&s)
	a.state.Store(&s)
	a.save(&s)
	return &s
}

// refresh asks a quorum for the version of users and roles.
func (a *accessCache) refresh(ctx context.Context) (*accessState, error) {
	var asked time.Time
	epoch, header, err := authcache.ReadEpoch(a.history, func() (*pb.AuthStatusResponse, error) {
		ctx, cancel := context.WithTimeout(caller{}.outgoing(ctx), patience)
		defer cancel()
		asked = time.Now()
		return a.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	})
	if err != nil {
		if unreachable(ctx, err) {
			a.down.Store(true)
		}
		return nil, err
	}
	defer a.down.Store(false)
	return a.update(func(s *accessState) {
		if !asked.After(s.asked) {
			return
		}
		if s.version.History.Conflicts(epoch.History) {
			clear(s.accounts) // a token that still works does not prove that its password does
		}
		s.version, s.header, s.asked = epoch, header, asked
	}), nil
}

func (a *accessCache) history() historyid.ID { return a.binding.Current().History }

// usable reports whether a state has been confirmed, and belongs to the agent's history.
func (a *accessCache) usable(s *accessState) bool {
	return s.header != nil && !s.version.History.Conflicts(a.history())
}

func (a *accessCache) recent(unixNano int64) bool {
	return unixNano > a.doubted.Load() && time.Since(time.Unix(0, unixNano)).Abs() < confirmedFor
}

// confirm makes sure that what permit knows of a caller is recent, and no older than a revision of the store.
func (a *accessCache) confirm(ctx context.Context, c caller, rev int64) bool {
	s := a.state.Load()
	if !a.usable(s) || s.header.GetRevision() < rev || !a.recent(s.asked.UnixNano()) {
		var err error
		if s, err = a.refresh(ctx); err != nil {
			return false
		}
	}
	if !s.version.Enabled {
		return true
	}
	in := a.logins.of(c)
	if in == nil || s.accounts[in.user].identity != in.identity {
		return false
	}
	if s.accounts[in.user].version == s.version && a.recent(in.confirmed.Load()) {
		return true
	}
	asked := time.Now().UnixNano()
	if !a.learn(ctx, in.user, c.token, s.accounts[in.user]) {
		return false
	}
	in.confirmed.Store(asked)
	in.used.Store(asked)
	return true
}

// permit returns nil if the caller may make a read, as far as is known here.
func (a *accessCache) permit(c caller, r *pb.RangeRequest) error {
	s, in := a.state.Load(), a.logins.of(c)
	switch {
	case !a.usable(s):
		return errUnconfirmed
	case !s.version.Enabled:
		return nil
	case in == nil || time.Since(time.Unix(0, in.used.Load())) > authcache.TokenIdle:
		return rpctypes.ErrGRPCInvalidAuthToken // clients log in again at this error
	}
	known := s.accounts[in.user]
	if known.identity != in.identity || known.version != s.version {
		return errUnconfirmed
	}
	if auth.Granted(known.Reads...).Read(r.Key, r.RangeEnd) != nil {
		return rpctypes.ErrGRPCPermissionDenied
	}
	in.used.Store(time.Now().UnixNano())
	return nil
}

// learn has the cluster accept a token, and stores the user's account with its present permissions. A token ends with its password, so
// this confirms the password too. The account gets the version from before the questions: a change among them leaves it outdated.
func (a *accessCache) learn(ctx context.Context, user, token string, known account) bool {
	ctx, cancel := context.WithTimeout(caller{token: token}.outgoing(ctx), patience)
	defer cancel()
	version := a.state.Load().version
	u, err := a.auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: user})
	if err == nil && (known.version != version || known.token == "") { // the file may be from other prefixes
		known.Reads, err = a.readable(ctx, u.Roles)
	}
	if err != nil {
		if badToken(err.Error()) {
			a.logins.byToken.Remove(token)
		}
		return false
	}
	known.version, known.token = version, token
	a.update(func(s *accessState) {
		if s.version == version {
			s.accounts[user] = known
		}
	})
	return true
}

// readable returns the roles' permissions to read any part of the copies.
func (a *accessCache) readable(ctx context.Context, roles []string) (reads []*authpb.Permission, _ error) {
	if slices.Contains(roles, auth.Root) {
		return []*authpb.Permission{{Key: []byte{0}, RangeEnd: []byte{0}}}, nil
	}
	for _, name := range roles {
		role, err := a.auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
		if err != nil {
			return nil, err
		}
		for _, p := range role.Perm {
			if p.PermType != authpb.Permission_WRITE && slices.ContainsFunc(a.spans, interval.Of(p.Key, p.RangeEnd).Overlaps) {
				reads = append(reads, p)
			}
		}
	}
	return reads, nil
}

// reconfirm carries accounts over a change of users or roles, as far as their last tokens are still valid.
func (a *accessCache) reconfirm(ctx context.Context) {
	s := a.state.Load()
	for user, known := range s.accounts {
		if s.version.Enabled && known.version != s.version && a.logins.byToken.Contains(known.token) {
			a.learn(ctx, user, known.token, known)
		}
	}
}
