package authcache

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/interval"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/relayed"
)

// relayTimeout limits the calls that confirm an account. It allows for a leader election.
const relayTimeout = 2 * time.Second

// ErrUnconfirmed is the counterpart of [ErrUnknown] for etcd's clients.
var ErrUnconfirmed = status.Error(codes.Unavailable,
	"muster: the cluster is unreachable, and the agent has no confirmed permissions for this user")

// Accounts stores which of the etcd endpoint's cached keys each user may read. It fetches a user's
// permissions with that user's own token, and trusts them for one epoch.
type Accounts struct {
	AccountsConfig
	tracker *tracker
	logins  *fairshare.Table[string, *Login]
	local   func() []string // Callers.localTokens
	// Accounts has a hasher of its own, because enroll waits for the cluster while it holds the
	// slot.
	hasher hasher
	// lastAuthCall is the time of the last call that may have changed users or roles, in Unix
	// nanoseconds.
	lastAuthCall atomic.Int64

	saving sync.Mutex // guards file; taken before mu
	file   *file

	mu     sync.RWMutex
	epoch  reading // from the file until the cluster answers; the header is nil if there is none
	byUser map[string]account
}

// AccountsConfig connects Accounts to the etcd endpoint.
type AccountsConfig struct {
	// Auth reaches the cluster without adding credentials.
	Auth pb.AuthClient
	// File is the path at which the accounts are saved, if it is not empty.
	File string
	// Spans are the key ranges that the endpoint caches.
	Spans []interval.Range
	// Outdated is signaled when the epoch changes. The receiver should call [Accounts.Refresh].
	Outdated chan struct{}
}

// account holds the cached credentials and permissions of a user who has logged in through the etcd
// endpoint.
type account struct {
	// Hash verifies the password during an outage.
	Hash  verifier             `json:"hash"`
	Reads []*authpb.Permission `json:"reads"`

	epoch    Epoch  // the epoch in which the cluster confirmed Hash and Reads
	password digest // zero after a restart, until the user logs in
	token    string // the last token that the cluster accepted
}

// OpenAccounts starts to cache the accounts of the users that call [Callers.Authenticate]. Call it
// at most once, before the etcd endpoint serves.
func (c *Callers) OpenAccounts(cfg AccountsConfig) *Accounts {
	c.accounts = &Accounts{
		AccountsConfig: cfg, tracker: c.tracker, logins: c.logins, local: c.localTokens, hasher: newHasher(),
		file: newFile(cfg.File, accountsFormat, c.cfg.Logger), byUser: map[string]account{},
	}
	c.accounts.load()
	c.tracker.follow(c.accounts.setEpoch)
	return c.accounts
}

// setEpoch follows the tracker.
func (a *Accounts) setEpoch(r reading, _ bool) {
	if r.header == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.epoch.History.Conflicts(r.History) {
		// The cluster was restored or replaced, so forget the cached accounts. A token may remain
		// valid across a restore even if the password used to obtain it does not.
		clear(a.byUser)
	}
	if a.epoch.Epoch != r.Epoch {
		chanutil.Signal(a.Outdated)
	}
	a.epoch = r
}

// lookup returns the current epoch and a user's account, which is zero if there is none.
func (a *Accounts) lookup(user string) (reading, account) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return a.epoch, a.byUser[user]
}

// all returns the current epoch and a copy of the accounts.
func (a *Accounts) all() (reading, map[string]account) {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return a.epoch, maps.Clone(a.byUser)
}

// LastReading returns the header of the response that reported the epoch, and when that response
// was requested. The time is zero if the epoch is from the file.
func (a *Accounts) LastReading() (*pb.ResponseHeader, time.Time) {
	epoch, _ := a.lookup("")
	return epoch.header, epoch.began
}

// IsDown reports whether the etcd endpoint's last call to the cluster failed to reach it.
func (a *Accounts) IsDown() bool { return a.tracker.down.Load() }

// SetDown records that a forwarded call has failed to reach the cluster, or has reached a quorum.
func (a *Accounts) SetDown(down bool) { a.tracker.down.Store(down) }

// Distrust records that users or roles may just have changed, so that the next read confirms them.
func (a *Accounts) Distrust() { a.lastAuthCall.Store(time.Now().UnixNano()) }

// isUsable reports whether an epoch is known and its history ID agrees with the agent's.
func (a *Accounts) isUsable(epoch reading) bool {
	return epoch.header != nil && !epoch.History.Conflicts(a.tracker.cfg.History())
}

func (a *Accounts) isRecent(unixNano int64) bool {
	return unixNano > a.lastAuthCall.Load() && time.Since(time.Unix(0, unixNano)).Abs() < maxEpochAge
}

// relayContext returns a context for calling the cluster with a caller's token.
func relayContext(ctx context.Context, token string) (context.Context, context.CancelFunc) {
	md := metadata.Pairs(rpctypes.TokenFieldNameGRPC, cmp.Or(token, relayed.NoToken), relayed.Key, "1")
	return context.WithTimeout(metadata.NewOutgoingContext(ctx, md), relayTimeout)
}

// readEpoch reads the current epoch from a quorum, and brings the file up to date.
func (a *Accounts) readEpoch(ctx context.Context) error {
	defer a.Save()
	return a.tracker.readNow(ctx, func(ctx context.Context) (*pb.AuthStatusResponse, error) {
		ctx, cancel := relayContext(ctx, "")
		defer cancel()
		return a.Auth.AuthStatus(ctx, &pb.AuthStatusRequest{})
	})
}

// Refresh reads the current epoch, and returns the store's revision. It also refetches the accounts
// of earlier epochs, as far as their most recent tokens are still valid.
func (a *Accounts) Refresh(ctx context.Context) (revision int64, err error) {
	if err := a.readEpoch(ctx); err != nil {
		return 0, err
	}
	epoch, accounts := a.all()
	for user, known := range accounts {
		if epoch.Enabled && known.epoch != epoch.Epoch && a.logins.Contains(known.token) {
			a.fetch(ctx, user, known.token, known)
		}
	}
	// Local programs never log in, and their first read may come during an outage.
	for _, token := range a.local() {
		if in, ok := a.logins.Get(token); ok && epoch.Enabled {
			if _, known := a.lookup(in.user); known.epoch != epoch.Epoch || known.token == "" {
				a.fetch(ctx, in.user, token, known)
			}
		}
	}
	return epoch.header.GetRevision(), nil
}

// Confirm reports whether the cached permissions of a token's holder are current, refetching them
// from the cluster if necessary. No refetch is needed if they were confirmed recently, at store
// revision rev or later.
func (a *Accounts) Confirm(ctx context.Context, token string, rev int64) bool {
	in, _ := a.logins.Get(token)
	epoch, known := a.lookup(in.User())
	if !a.isUsable(epoch) || epoch.header.GetRevision() < rev || !a.isRecent(epoch.began.UnixNano()) {
		if a.readEpoch(ctx) != nil {
			return false
		}
		epoch, known = a.lookup(in.User())
	}
	switch {
	case !epoch.Enabled:
		return true
	case in == nil || known.password != in.password:
		return false
	case known.epoch == epoch.Epoch && a.isRecent(in.confirmed.Load()):
		return true
	}
	start := time.Now()
	if !a.fetch(ctx, in.user, token, known) {
		return false
	}
	in.confirmed.Store(start.UnixNano())
	in.SetUsed(start)
	return true
}

// fetch verifies a token at the cluster, and stores the user's account with its current
// permissions. Changing a password invalidates the user's tokens, so a valid token also confirms
// the password.
//
// The account is labelled with the epoch from before the request. A concurrent change of users or
// roles therefore invalidates it.
func (a *Accounts) fetch(ctx context.Context, user, token string, known account) bool {
	ctx, cancel := relayContext(ctx, token)
	defer cancel()
	epoch, _ := a.lookup(user)
	u, err := a.Auth.UserGet(ctx, &pb.AuthUserGetRequest{Name: user})
	// An account without a token was loaded from the file. Refetch its permissions, because the
	// configured prefixes may have changed since it was saved.
	if err == nil && (known.epoch != epoch.Epoch || known.token == "") {
		known.Reads, err = a.fetchReadPermissions(ctx, u.Roles)
	}
	if err != nil {
		if IsBadToken(err.Error()) {
			a.logins.Remove(token)
		}
		return false
	}
	known.epoch, known.token = epoch.Epoch, token
	a.mu.Lock()
	if a.epoch.Epoch == known.epoch {
		a.byUser[user] = known
	}
	a.mu.Unlock()
	a.Save()
	return true
}

// fetchReadPermissions returns the roles' read permissions that overlap the cached prefixes.
func (a *Accounts) fetchReadPermissions(ctx context.Context, roles []string) (reads []*authpb.Permission, _ error) {
	if slices.Contains(roles, auth.Root) {
		return []*authpb.Permission{{Key: []byte{0}, RangeEnd: []byte{0}}}, nil
	}
	for _, name := range roles {
		role, err := a.Auth.RoleGet(ctx, &pb.AuthRoleGetRequest{Role: name})
		if err != nil {
			return nil, err
		}
		for _, p := range role.Perm {
			if p.PermType != authpb.Permission_WRITE && slices.ContainsFunc(a.Spans, interval.Of(p.Key, p.RangeEnd).Overlaps) {
				reads = append(reads, p)
			}
		}
	}
	return reads, nil
}

// IsBadToken reports whether an error text means that a member rejected the token. It takes a
// string because a rejected watch reports only a string.
func IsBadToken(text string) bool {
	return text == rpctypes.ErrGRPCInvalidAuthToken.Error() || text == rpctypes.ErrGRPCAuthOldRevision.Error()
}
