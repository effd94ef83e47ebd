package etcdproxy

import (
	"bytes"
	"context"
	"crypto/rand"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/app/agent/authcache"
	"github.com/musterhq/muster/internal/identity/historyid"
)

// The name and format of the file that holds savedAccounts.
const accountsFile, accountsFormat = "etcd-accounts", "muster etcd accounts 1"

// deadlineSlack allows for a call's deadline expiring slightly earlier on a member than on the
// agent.
const deadlineSlack = 20 * time.Millisecond

// account holds the cached credentials and permissions of a user who has logged in through this
// proxy.
type account struct {
	// Hash verifies the password during an outage.
	Hash  authcache.Verifier   `json:"hash"`
	Reads []*authpb.Permission `json:"reads"`

	version  authcache.Epoch // epoch in which the cluster confirmed Hash and Reads
	identity identity        // empty after a restart, until the user logs in
	token    string          // the last token that the cluster accepted
}

type savedAccounts struct {
	Version  savedEpoch         `json:"version"`
	Accounts map[string]account `json:"accounts"`
}

// savedEpoch is an authcache.Epoch with the JSON names of this file's format.
type savedEpoch struct {
	Cluster  uint64       `json:"cluster"`
	Enabled  bool         `json:"enabled"`
	Revision uint64       `json:"revision"`
	History  historyid.ID `json:"history,omitzero"`
}

// enroll caches the password hash and permissions of a user whose login the cluster has accepted.
// If caching fails, the user's reads are forwarded to the cluster.
func (a *accessCache) enroll(ctx context.Context, token string, in *login, password string) {
	s, err := a.refresh(ctx)
	if err != nil {
		return
	}
	if known := s.accounts[in.user]; known.identity == in.identity {
		a.fetchAccount(ctx, in.user, token, known)
		return
	}
	_ = a.hasher.Do(ctx, in.user, func() error {
		if a.state.Load().accounts[in.user].identity == in.identity {
			return nil // a concurrent login has already enrolled the user
		}
		hash, err := authcache.NewVerifier(password)
		if err == nil {
			// Store the hash even if the client has canceled, so that a retry does not have to
			// compute it again.
			a.fetchAccount(context.WithoutCancel(ctx), in.user, token, account{Hash: hash, identity: in.identity})
		}
		return err
	})
}

// logInOffline handles a login during an outage. The returned token is valid only for reading the
// cached prefixes. Once the cluster is back, members reject the token, and the client logs in
// again.
func (a *accessCache) logInOffline(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < deadlineSlack {
		// The client's deadline has expired, probably because the login was throttled. That is not
		// an outage.
		return nil, status.FromContextError(context.DeadlineExceeded).Err()
	}
	a.down.Store(true)
	s := a.state.Load()
	if !a.isUsable(s) {
		return nil, errUnconfirmed
	}
	if !s.version.Enabled {
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	}
	known := s.accounts[r.Name]
	if len(known.Reads) == 0 || known.version != s.version {
		return nil, errUnconfirmed
	}
	err := a.hasher.Do(ctx, r.Name, func() error {
		if !known.Hash.Matches(r.Password) {
			a.log.Warn("refused a login with a wrong password while the cluster is unreachable", "user", r.Name)
			return rpctypes.ErrGRPCAuthFailed
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	token := "agent-" + rand.Text()
	in := a.logins.add(token, r.Name, r.Password)
	a.update(func(s *accessState) {
		if now := s.accounts[r.Name]; bytes.Equal(now.Hash, known.Hash) {
			now.identity = in.identity
			s.accounts[r.Name] = now
		}
	})
	return &pb.AuthenticateResponse{Header: s.header, Token: token}, nil
}

// load reads the accounts file. If it is missing or invalid, all reads are refused until the
// cluster responds.
func (a *accessCache) load() *accessState {
	s := &accessState{accounts: map[string]account{}}
	var saved savedAccounts
	if !a.file.Load(&saved) {
		return s
	}
	s.version, s.header = authcache.Epoch(saved.Version), &pb.ResponseHeader{ClusterId: saved.Version.Cluster}
	for user, known := range saved.Accounts {
		known.version = s.version
		s.accounts[user] = known
	}
	return s
}

// save writes the accounts that are confirmed in the current epoch and have any read permission.
func (a *accessCache) save(s *accessState) {
	saved := savedAccounts{Version: savedEpoch(s.version), Accounts: map[string]account{}}
	for user, known := range s.accounts {
		if known.version == s.version && len(known.Reads) > 0 {
			saved.Accounts[user] = known
		}
	}
	a.file.Save(saved)
}
