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

	"github.com/musterhq/muster/internal/agent/authcache"
	"github.com/musterhq/muster/internal/historyid"
)

// The name and format of the file that holds savedAccounts.
const accountsFile, accountsFormat = "etcd-accounts", "muster etcd accounts 1"

// deadlineSlack is how much earlier than the agent a member may see a deadline pass.
const deadlineSlack = 20 * time.Millisecond

// account is a user that has logged in through this proxy.
type account struct {
	// Hash verifies the password during an outage.
	Hash  authcache.Verifier   `json:"hash"`
	Reads []*authpb.Permission `json:"reads"`

	version  authcache.Epoch // at which the cluster confirmed both
	identity identity        // empty after a restart, until the user logs in
	token    string          // the last one that the cluster accepted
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

// enrol records a login that the cluster has accepted. If that fails, the user's reads go to the cluster.
func (a *accessCache) enrol(ctx context.Context, token string, in *login, password string) {
	s, err := a.refresh(ctx)
	if err != nil {
		return
	}
	if known := s.accounts[in.user]; known.identity == in.identity {
		a.learn(ctx, in.user, token, known)
		return
	}
	_ = a.hasher.Do(ctx, in.user, func() error {
		if a.state.Load().accounts[in.user].identity == in.identity {
			return nil // another login of this user came first
		}
		hash, err := authcache.NewVerifier(password)
		if err == nil {
			// Keep the hash even if the client has given up, or each of its retries would pay for one.
			a.learn(context.WithoutCancel(ctx), in.user, token, account{Hash: hash, identity: in.identity})
		}
		return err
	})
}

// logIn answers a login without the cluster. The token opens the copies only: a member refuses it, and the client then logs in again.
func (a *accessCache) logIn(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < deadlineSlack {
		return nil, status.FromContextError(context.DeadlineExceeded).Err() // a delayed login is no outage
	}
	a.down.Store(true)
	s := a.state.Load()
	if !a.usable(s) {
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
			a.log.Warn("a login without the cluster was refused", "user", r.Name)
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

// load reads the file. Without a usable one, nobody may read until the cluster answers.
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

// save writes the confirmed accounts that may read anything, if they have changed.
func (a *accessCache) save(s *accessState) {
	saved := savedAccounts{Version: savedEpoch(s.version), Accounts: map[string]account{}}
	for user, known := range s.accounts {
		if known.version == s.version && len(known.Reads) > 0 {
			saved.Accounts[user] = known
		}
	}
	a.file.Save(saved)
}
