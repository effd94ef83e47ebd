package authcache

import (
	"bytes"
	"context"
	"crypto/rand"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"
)

// maxLogins bounds the cached tokens. Tokens are evicted from the user that has the most. An
// evicted token still works, but no longer shares streams with other tokens.
const maxLogins = 1 << 14

// deadlineSlack allows for a call's deadline expiring slightly earlier on a member than on the
// agent.
const deadlineSlack = 20 * time.Millisecond

// A Login describes a token that was issued through the etcd endpoint.
type Login struct {
	user     string
	password digest
	// The field "used" is when a call last presented the token. The field "confirmed" is when the
	// cluster last verified the token. Both are in Unix nanoseconds.
	used, confirmed atomic.Int64
}

// User returns the user who logged in, or "" if in is nil.
func (in *Login) User() string {
	if in == nil {
		return ""
	}
	return in.user
}

// SetUsed records when the token was last accepted. It expires [TokenIdle] later.
func (in *Login) SetUsed(t time.Time) { in.used.Store(t.UnixNano()) }

// LoginOf returns the login that produced a token, or nil if the token is unknown.
func (c *Callers) LoginOf(token string) *Login {
	in, _ := c.logins.Get(token)
	return in
}

// An Identity is a key that groups callers: those with the same identity may share a stream. It
// depends on the password as well as the user name, so that a client with an old password cannot
// keep using another client's stream after the password has changed.
type Identity string

// IdentityOf returns the identity of a token's holder.
func (c *Callers) IdentityOf(token string) Identity {
	if in := c.LoginOf(token); in != nil {
		return "login " + Identity(in.password[:]) + Identity(in.user) // local users have no password
	}
	return "token " + Identity(token)
}

func (c *Callers) addLogin(token, user, password string) *Login {
	in := &Login{user: user, password: digestOf(user, password)}
	in.SetUsed(time.Now())
	c.logins.Add(user, token, in)
	return in
}

// LimitGuesses calls send, which must present a name and password to the cluster, and returns its
// error. A password that has not been verified waits behind the user's other such passwords, and
// may be refused.
func (c *Callers) LimitGuesses(ctx context.Context, name, password string, send func() error) error {
	return c.guesses.logIn(ctx, name, password, send)
}

// Authenticate exchanges a password for a token, and records which user the token belongs to. The
// function send forwards the login to the cluster. If the cluster is unreachable, Authenticate
// checks the password against the cached accounts.
func (c *Callers) Authenticate(ctx context.Context, name, password string, send func(context.Context) (*pb.AuthenticateResponse, error)) (*pb.AuthenticateResponse, error) {
	var reply *pb.AuthenticateResponse
	offline := false
	err := c.LimitGuesses(ctx, name, password, func() (err error) {
		callCtx, cancel := WithFallbackTimeout(ctx, c.accounts != nil && c.accounts.IsDown())
		defer cancel()
		reply, err = send(callCtx)
		if offline = c.accounts != nil && IsUnreachable(ctx, err); offline {
			reply, err = c.accounts.logInOffline(ctx, name, password)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	in := c.addLogin(reply.Token, name, password)
	if c.accounts != nil && !offline {
		c.accounts.enroll(ctx, reply.Token, in, password)
	}
	return reply, nil
}

// WithFallbackTimeout shortens the wait for the cluster if the agent can fall back on a local
// response.
func WithFallbackTimeout(ctx context.Context, fallback bool) (context.Context, context.CancelFunc) {
	if !fallback {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, fallbackTimeout)
}

// enroll caches the password hash and permissions of a user whose login the cluster has accepted.
// If caching fails, the user's reads are forwarded to the cluster.
func (a *Accounts) enroll(ctx context.Context, token string, in *Login, password string) {
	if a.readEpoch(ctx) != nil {
		return
	}
	if _, known := a.lookup(in.user); known.password == in.password {
		a.fetch(ctx, in.user, token, known)
		return
	}
	_ = a.hasher.do(ctx, in.user, func() error {
		if _, known := a.lookup(in.user); known.password == in.password {
			return nil // a concurrent login has already enrolled the user
		}
		hash, err := newVerifier(password)
		if err == nil {
			// Store the hash even if the client has canceled, so that a retry does not have to
			// compute it again.
			a.fetch(context.WithoutCancel(ctx), in.user, token, account{Hash: hash, password: in.password})
		}
		return err
	})
}

// logInOffline handles a login during an outage. The returned token is valid only for reading the
// cached prefixes. Once the cluster is back, members reject the token, and the client logs in
// again.
func (a *Accounts) logInOffline(ctx context.Context, name, password string) (*pb.AuthenticateResponse, error) {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < deadlineSlack {
		// The client's deadline has expired, probably because the login was throttled. That is not
		// an outage.
		return nil, status.FromContextError(context.DeadlineExceeded).Err()
	}
	a.SetDown(true)
	epoch, known := a.lookup(name)
	switch {
	case !a.isUsable(epoch):
		return nil, ErrUnconfirmed
	case !epoch.Enabled:
		return nil, rpctypes.ErrGRPCAuthNotEnabled
	case len(known.Reads) == 0 || known.epoch != epoch.Epoch:
		return nil, ErrUnconfirmed
	}
	err := a.hasher.do(ctx, name, func() error {
		if !known.Hash.matches(password) {
			a.tracker.cfg.Logger.Warn("refused a login with a wrong password while the cluster is unreachable", "user", name)
			return rpctypes.ErrGRPCAuthFailed
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if now := a.byUser[name]; bytes.Equal(now.Hash, known.Hash) {
		now.password = digestOf(name, password)
		a.byUser[name] = now
	}
	return &pb.AuthenticateResponse{Header: epoch.header, Token: "agent-" + rand.Text()}, nil
}
