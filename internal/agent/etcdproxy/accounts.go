package etcdproxy

import (
	"bytes"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/crypto/bcrypt"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/atomicfile"
)

// accountsFile holds one line with its format and a checksum, and then savedAccounts as JSON.
const accountsFile = "etcd-accounts"

// deadlineSlack is how much earlier than the agent a member may see a deadline pass.
const deadlineSlack = 20 * time.Millisecond

// account is a user that has logged in through this proxy.
type account struct {
	// Hash is a bcrypt hash of the password, for logins without the cluster.
	Hash  []byte               `json:"hash"`
	Reads []*authpb.Permission `json:"reads"`

	version  authVersion // at which the cluster confirmed both
	identity identity    // empty after a restart, until the user logs in
	token    string      // the last one that the cluster accepted
}

type savedAccounts struct {
	Version  authVersion        `json:"version"`
	Accounts map[string]account `json:"accounts"`
}

// hash runs one expensive password operation at a time, which bounds both the processor time and the rate of guesses.
// Users take turns.
func (a *accessCache) hash(ctx context.Context, user string, work func() error) error {
	if err := a.hashing.Enter(ctx, user); err != nil {
		return err
	}
	defer a.hashing.Leave(user)
	return work()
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
	_ = a.hash(ctx, in.user, func() error {
		if a.state.Load().accounts[in.user].identity == in.identity {
			return nil // another login of this user came first
		}
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.DefaultCost)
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
	err := a.hash(ctx, r.Name, func() error {
		if bcrypt.CompareHashAndPassword(known.Hash, []byte(r.Password)) != nil {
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

func headOf(body []byte) string { return fmt.Sprintf("muster etcd accounts 1 %x", sha256.Sum256(body)) }

// load reads the file. Without a usable one, nobody may read until the cluster answers.
func (a *accessCache) load() *accessState {
	s := &accessState{accounts: map[string]account{}}
	data, err := os.ReadFile(a.file)
	if a.file == "" || errors.Is(err, fs.ErrNotExist) {
		return s
	}
	var saved savedAccounts
	head, body, _ := bytes.Cut(data, []byte("\n"))
	if err == nil && (string(head) != headOf(body) || json.Unmarshal(body, &saved) != nil) {
		err = errors.New("it is damaged, or of a later release")
	}
	if err != nil {
		a.log.Warn("the saved permissions are not used: reads need the cluster", "file", a.file, "error", err)
		return s
	}
	a.saved, s.version, s.header = body, saved.Version, &pb.ResponseHeader{ClusterId: saved.Version.Cluster}
	for user, known := range saved.Accounts {
		known.version = s.version
		s.accounts[user] = known
	}
	return s
}

// save writes the confirmed accounts that may read anything, if they have changed.
func (a *accessCache) save(s *accessState) {
	if a.file == "" {
		return
	}
	saved := savedAccounts{Version: s.version, Accounts: map[string]account{}}
	for user, known := range s.accounts {
		if known.version == s.version && len(known.Reads) > 0 {
			saved.Accounts[user] = known
		}
	}
	body, _ := json.Marshal(saved) // numbers, strings and bytes always marshal
	if bytes.Equal(body, a.saved) {
		return
	}
	err := atomicfile.Replace(a.file, func(w io.Writer) error {
		_, err := fmt.Fprintf(w, "%s\n%s", headOf(body), body)
		return err
	})
	a.saveErr.Store(new(err))
	if err != nil {
		// The old file may grant what has been revoked since.
		body, err = []byte{}, errors.Join(err, os.RemoveAll(a.file))
		if a.saved == nil || len(a.saved) > 0 {
			a.log.Warn("the permissions cannot be saved: after a restart, reads need the cluster", "file", a.file, "error", err)
		}
	}
	a.saved = body
}
