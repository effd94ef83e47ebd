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
	"github.com/musterhq/muster/internal/app/agent/authcache"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
)

const (
	// pollInterval is how often the proxy checks whether users or roles have changed.
	pollInterval = 2 * time.Second
	// confirmationTTL is how long the proxy trusts permissions after the cluster has confirmed
	// them. After that it asks again, if the cluster is reachable.
	confirmationTTL = time.Second
)

var errUnconfirmed = status.Error(codes.Unavailable,
	"muster: the cluster is unreachable, and the agent has no confirmed permissions for this user")

// accessCache decides which callers may read the cached prefixes. It fetches each user's
// permissions with that user's own token. The permissions are trusted for one epoch, that is, until
// the cluster's users or roles change.
type accessCache struct {
	auth    pb.AuthClient
	binding *binding.Binding
	logins  *logins
	spans   []interval.Range // key ranges of the cached prefixes
	file    *authcache.File  // written only with the mutex a.writing held
	hasher  *authcache.Hasher
	log     *slog.Logger

	state atomic.Pointer[accessState]
	down  atomic.Bool // whether the last request to the cluster failed to reach it
	// lastAuthCall is the time of the last call that may have changed users or roles, in Unix
	// nanoseconds.
	lastAuthCall atomic.Int64
	writing      sync.Mutex // held while the state is replaced and saved
}

// accessState holds the cached accounts and the auth epoch in which they were read. It must not be
// modified after it has been published.
type accessState struct {
	version authcache.Epoch
	// header is the header of the response that reported the epoch. It is nil until an epoch is
	// known.
	header *pb.ResponseHeader
	// When the cluster confirmed the epoch; zero if loaded from the file.
	confirmedAt time.Time
	accounts    map[string]account // by user
}

func openAccess(p *Proxy, spans []interval.Range) *accessCache {
	a := &accessCache{
		auth: pb.NewAuthClient(p.cluster), logins: p.logins, spans: spans, binding: p.binding, log: p.cfg.Logger,
		file: authcache.NewFile(p.cfg.path(accountsFile), accountsFormat, p.cfg.Logger), hasher: authcache.NewHasher(),
	}
	a.state.Store(a.load())
	return a
}

// update calls the given function to modify a copy of the state. It then publishes and saves that
// copy.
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

// refresh reads the current epoch from a quorum.
func (a *accessCache) refresh(ctx context.Context) (*accessState, error) {
	var start time.Time
	epoch, header, err := authcache.ReadEpoch(a.history, func() (*pb.AuthStatusResponse, error) {
		ctx, cancel := context.WithTimeout(caller{}.outgoing(ctx), clusterTimeout)
		defer cancel()
		start = time.Now()
		return a.auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	})
	if err != nil {
		if isUnreachable(ctx, err) {
			a.down.Store(true)
		}
		return nil, err
	}
	defer a.down.Store(false)
	return a.update(func(s *accessState) {
		if !start.After(s.confirmedAt) {
			return
		}
		if s.version.History.Conflicts(epoch.History) {
			// The cluster was restored or replaced, so forget the cached accounts. A token may
			// remain valid across a restore even if the password used to obtain it does not.
			clear(s.accounts)
		}
		s.version, s.header, s.confirmedAt = epoch, header, start
	}), nil
}

func (a *accessCache) history() historyid.ID { return a.binding.Current().History }

// isUsable reports whether s has a known epoch and its history ID agrees with the agent's. The
// history ID changes when the cluster is restored or replaced.
func (a *accessCache) isUsable(s *accessState) bool {
	return s.header != nil && !s.version.History.Conflicts(a.history())
}

func (a *accessCache) isRecent(unixNano int64) bool {
	return unixNano > a.lastAuthCall.Load() && time.Since(time.Unix(0, unixNano)).Abs() < confirmationTTL
}

// confirm reports whether the caller's cached permissions are current, refetching them from the
// cluster if necessary. No refetch is needed if they were confirmed recently, at store revision rev
// or later.
func (a *accessCache) confirm(ctx context.Context, c caller, rev int64) bool {
	s := a.state.Load()
	if !a.isUsable(s) || s.header.GetRevision() < rev || !a.isRecent(s.confirmedAt.UnixNano()) {
		var err error
		if s, err = a.refresh(ctx); err != nil {
			return false
		}
	}
	if !s.version.Enabled {
		return true
	}
	in := a.logins.lookup(c)
	if in == nil || s.accounts[in.user].identity != in.identity {
		return false
	}
	if s.accounts[in.user].version == s.version && a.isRecent(in.confirmed.Load()) {
		return true
	}
	start := time.Now().UnixNano()
	if !a.fetchAccount(ctx, in.user, c.token, s.accounts[in.user]) {
		return false
	}
	in.confirmed.Store(start)
	in.used.Store(start)
	return true
}

// authorize returns nil if the cached permissions allow the read.
func (a *accessCache) authorize(c caller, r *pb.RangeRequest) error {
	s, in := a.state.Load(), a.logins.lookup(c)
	switch {
	case !a.isUsable(s):
		return errUnconfirmed
	case !s.version.Enabled:
		return nil
	case in == nil || time.Since(time.Unix(0, in.used.Load())) > authcache.TokenIdle:
		return rpctypes.ErrGRPCInvalidAuthToken // this error makes clients log in again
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

// fetchAccount verifies a token at the cluster, and stores the user's account with its current
// permissions. Changing a password invalidates the user's tokens, so a valid token also confirms
// the password.
//
// The account is labelled with the epoch from before the request. A concurrent change of users or
// roles therefore invalidates it.
func (a *accessCache) fetchAccount(ctx context.Context, user, token string, known account) bool {
	ctx, cancel := context.WithTimeout(caller{token: token}.outgoing(ctx), clusterTimeout)
	defer cancel()
	version := a.state.Load().version
	u, err := a.auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: user})
	// An account without a token was loaded from the file. Refetch its permissions, because the
	// configured prefixes may have changed since it was saved.
	if err == nil && (known.version != version || known.token == "") {
		known.Reads, err = a.fetchReadPermissions(ctx, u.Roles)
	}
	if err != nil {
		if isBadToken(err.Error()) {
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

// fetchReadPermissions returns the roles' read permissions that overlap the cached prefixes.
func (a *accessCache) fetchReadPermissions(ctx context.Context, roles []string) (reads []*authpb.Permission, _ error) {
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

// reconfirm refreshes the accounts after a change of users or roles. It can refresh only accounts
// whose most recent token is still valid.
func (a *accessCache) reconfirm(ctx context.Context) {
	s := a.state.Load()
	for user, known := range s.accounts {
		if s.version.Enabled && known.version != s.version && a.logins.byToken.Contains(known.token) {
			a.fetchAccount(ctx, user, known.token, known)
		}
	}
}
