package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"unicode/utf8"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/app/agent/authcache"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/client/connect"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

const (
	// noToken is a placeholder token that the agent sends for an anonymous caller. If a call had no
	// token at all, a member would authenticate it as the user of the agent's client certificate.
	noToken   = relayed.NoToken
	maxLogins = 256
	// maxCredentials limits the size of a caller's credentials, in bytes. The limit is larger than
	// any real token or password, and smaller than the limit that members apply.
	maxCredentials = 16 << 10

	// The files with the login tickets of --user and --default-user. Other callers' tickets stay in
	// memory, because the host does not store their passwords.
	ownTicketFile     = "user.ticket"
	defaultTicketFile = "default-user.ticket"
)

// callerConfig holds the access settings of the agent's HTTP ports.
type callerConfig struct {
	hosts, origins     []string
	user, passwordFile string
}

func (c *callerConfig) declare(f *pflag.FlagSet) {
	f.StringSliceVar(&c.hosts, "host-whitelist", nil, "host names that HTTP requests may use, besides localhost and IP addresses")
	f.StringSliceVar(&c.origins, "cors", nil, "origins, as scheme://host:port, allowed to make cross-origin requests to the HTTP API")
	f.StringVar(&c.user, "default-user", "", "user for HTTP requests without credentials; it must differ from --user")
	f.StringVar(&c.passwordFile, "default-password-file", "", "file with the password of --default-user")
}

func (c *callerConfig) validate(own connect.Access) error {
	if (c.user == "") != (c.passwordFile == "") {
		return errors.New("--default-user and --default-password-file must be set together")
	}
	if name, _, _ := strings.Cut(own.User, ":"); c.user != "" && c.user == name {
		return fmt.Errorf("--default-user %q is the agent's own user, so every program on this host would get the agent's permissions: create a separate user", name)
	}
	return nil
}

// callers makes calls to the cluster on behalf of the agent's clients. It is safe for concurrent
// use.
type callers struct {
	// client sends each call on behalf of the caller that is stored in the call's context. If the
	// context has no caller, the call is anonymous.
	client    *sdk.Client
	authCache *authcache.Cache
	fallback  *caller // for requests without credentials
	// The table logins holds the credentials that the cluster has accepted. The cache attempts
	// holds all other credentials.
	logins   *fairshare.Table[loginKey, *caller]
	attempts *lru.Cache[loginKey, *caller]
	// registrants maps each user to the credentials that the user presented when last changing a
	// registration.
	registrants *fairshare.Table[string, *caller]
	gate        *signin.Gate // limits the logins on all ports
}

// loginKey is the hash of NAME:PASSWORD.
type loginKey [sha256.Size]byte

type caller struct {
	authcache.Caller
	session atomic.Pointer[string] // the token that the password was exchanged for
	account *signin.Account        // nil if the caller has no user name
	key     loginKey               // zero for the default user
	// The default user's password is read from passwordFile for each login. The field password
	// holds the last value that could be read. It is accessed only during a login, and the field
	// account allows only one login at a time.
	passwordFile, password string
}

type callerKey struct{}

// callerOf returns the caller of a request's context, or nil if the context belongs to no request.
func callerOf(ctx context.Context) *caller {
	cl, _ := ctx.Value(callerKey{}).(*caller)
	return cl
}

func openCallers(ctx context.Context, a *agent, store sdk.Config) (c *callers, err error) {
	c = &callers{logins: fairshare.NewTable[loginKey, *caller](maxLogins), registrants: fairshare.NewTable[string, *caller](maxLogins)}
	if c.attempts, err = lru.New[loginKey, *caller](maxLogins); err != nil {
		return nil, err
	}
	cfg := authcache.Config{File: a.cfg.path("permits"), Epoch: a.authEpoch, Version: a.cache.revision, History: a.history, Logger: a.log}
	cfg.Pushed = authcache.Pushed(pulse.Of(a.client.Conn()))
	c.fallback = c.newCaller(authcache.Caller{Name: a.cfg.callers.user, Configured: true})
	if c.fallback.Name != "" {
		c.fallback.account = signin.OpenAccount(a.cfg.path(defaultTicketFile), a.log)
		c.fallback.passwordFile = a.cfg.callers.passwordFile
		if c.fallback.password, err = connect.ReadPassword(c.fallback.passwordFile); err != nil {
			return nil, fmt.Errorf("--default-password-file: %w", err)
		}
		cfg.Default, cfg.Usual = &c.fallback.Caller, authcache.Question{Key: discovery.Prefix}
	}
	// The login gate limits login attempts, except those with a password that it knows. Tell it
	// only the default user's password. If it also knew the agent's own password, callers could
	// guess that password faster. The agent's own logins bypass the gate instead.
	fallback := configuredUser{c.fallback.Name, c.fallback.password, c.fallback.passwordFile}
	c.gate = signin.NewGate(fallback.matches)
	store.Username, store.Password, store.PasswordFrom, store.Tokens = "", "", nil, c
	store.Internal.Dial = append(slices.Clone(store.Internal.Dial), relayed.DialOption())
	if c.client, err = sdk.Open(ctx, store); err != nil {
		return nil, err
	}
	a.onStop(c.client.Close)
	c.authCache = authcache.New(cfg)
	return c, nil
}

// A configuredUser is a user named in the agent's configuration, with the password that was read at
// startup.
type configuredUser struct{ name, password, passwordFile string }

// matches reports whether a name and password are the user's current ones.
func (u configuredUser) matches(name, password string) bool {
	if name != u.name || name == "" {
		return false
	}
	if u.passwordFile != "" {
		if current, err := connect.ReadPassword(u.passwordFile); err == nil {
			u.password = current
		}
	}
	return subtle.ConstantTimeCompare([]byte(password), []byte(u.password)) == 1
}

func (c *callers) newCaller(credentials authcache.Caller) *caller {
	cl := &caller{Caller: credentials, password: credentials.Password}
	if cl.Name != "" {
		cl.account = signin.NewAccount()
	}
	if cl.Token != "" {
		cl.Whose = func(ctx context.Context) string { return c.lookUpUser(ctx, cl) }
	}
	cl.Ask = func(ctx context.Context, q authcache.Question) (err error) {
		ctx = context.WithValue(ctx, callerKey{}, cl)
		// To check write permission without writing, send a delete in an Else branch that never
		// runs. The cluster checks permissions for both branches.
		if q.Write {
			_, err = c.client.Txn(ctx, sdk.Txn{Else: []sdk.Op{sdk.OpDelete(q.Key)}})
		} else {
			_, err = c.client.Get(ctx, q.Key, sdk.WithPrefix(), sdk.WithCountOnly())
		}
		if isEtcdError(err, rpctypes.ErrGRPCAuthOldRevision) {
			return sdk.ErrUnauthenticated
		}
		return err
	}
	return cl
}

func isEtcdError(err, want error) bool {
	return err != nil && status.Convert(err).Message() == rpctypes.ErrorDesc(want)
}

// identify returns the request's context with the caller from its Authorization header.
func (c *callers) identify(q *http.Request) context.Context {
	credentials := httpx.CredentialsOf(q)
	if credentials.Basic {
		return c.withToken(q.Context(), credentials.Name+":"+credentials.Password)
	}
	return c.withToken(q.Context(), credentials.Token)
}

// identifyWithoutDefault is like identify, but a request without credentials is anonymous even if
// there is a default user.
func (c *callers) identifyWithoutDefault(q *http.Request) context.Context {
	ctx := c.identify(q)
	if callerOf(ctx) == c.fallback {
		return context.WithValue(ctx, callerKey{}, c.newCaller(authcache.Caller{}))
	}
	return ctx
}

// withToken returns a context that carries the caller identified by token, which is an auth token
// or NAME:PASSWORD. An empty token means the default user.
func (c *callers) withToken(ctx context.Context, token string) context.Context {
	cl := c.fallback
	switch name, password, isLogin := strings.Cut(token, ":"); {
	case len(token) > maxCredentials || !utf8.ValidString(token): // no member would accept it
		cl = c.newCaller(authcache.Caller{})
	case isLogin:
		cl = c.withPassword(sha256.Sum256([]byte(token)), name, password)
	case strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }):
		// gRPC cannot send this token
		cl = c.newCaller(authcache.Caller{})
	case token != "":
		cl = c.newCaller(authcache.Caller{Token: token})
	}
	return fairshare.WithUser(context.WithValue(ctx, callerKey{}, cl), c.registrant)
}

// withPassword returns the caller for a user name and password. All requests with the same
// credentials share one caller.
func (c *callers) withPassword(key loginKey, name, password string) *caller {
	if cl, ok := c.logins.Get(key); ok {
		return cl
	}
	cl := c.newCaller(authcache.Caller{Name: name, Password: password})
	cl.key = key
	c.attempts.ContainsOrAdd(key, cl)
	if shared, ok := c.attempts.Get(key); ok {
		return shared
	}
	return cl
}

// markVerified moves a caller with a verified password to c.logins, where other users' login
// attempts cannot evict it.
func (c *callers) markVerified(cl *caller) {
	if cl.key != (loginKey{}) && !c.logins.Contains(cl.key) {
		c.logins.Add(cl.Name, cl.key, cl)
		c.attempts.Remove(cl.key)
		c.gate.Accept(cl.Name, cl.Password)
	}
}

// verifiedUser returns the user of a context's caller, or "" while the credentials are unverified.
func (c *callers) verifiedUser(ctx context.Context) string {
	cl := callerOf(ctx)
	if cl == nil || cl.key != (loginKey{}) && !c.logins.Contains(cl.key) {
		return ""
	}
	return c.authCache.User(&cl.Caller)
}

// Token implements sdk.TokenSource.
func (c *callers) Token(ctx context.Context) (string, error) {
	cl := callerOf(ctx)
	if cl == nil {
		return noToken, nil
	}
	if cl.Name == "" {
		return cmp.Or(cl.Token, noToken), nil
	}
	if token := cl.session.Load(); token != nil {
		return *token, nil
	}
	return c.logIn(ctx, cl)
}

// logIn exchanges a caller's password for a token.
func (c *callers) logIn(ctx context.Context, cl *caller) (string, error) {
	auth := pb.NewAuthClient(c.client.Conn())
	var token *string
	err := cl.account.LogIn(ctx, signin.Login{
		Done:     func() bool { token = cl.session.Load(); return token != nil },
		Password: cl.currentPassword,
		Authenticate: func(ctx context.Context, password string) error {
			var r *pb.AuthenticateResponse
			err := c.gate.Do(ctx, cl.Name, password, func() (err error) {
				r, err = cl.account.Send(ctx, auth, cl.Name, password)
				return err
			})
			if err != nil && !isEtcdError(err, rpctypes.ErrGRPCAuthNotEnabled) {
				return err
			}
			if err == nil {
				c.markVerified(cl)
			}
			token = new(cmp.Or(r.GetToken(), noToken))
			cl.session.Store(token)
			return nil
		},
		Status: func(ctx context.Context) (*pb.AuthStatusResponse, error) {
			return auth.AuthStatus(context.WithValue(ctx, callerKey{}, (*caller)(nil)), &pb.AuthStatusRequest{})
		},
	})
	switch {
	case err == nil:
		return *token, nil
	case signin.IsRefusal(err) && !errors.Is(err, sdk.ErrUnauthenticated):
		return "", fmt.Errorf("%w: %w", sdk.ErrUnauthenticated, err)
	case errors.Is(err, signin.ErrDelayed), errors.Is(err, signin.ErrBusy):
		return "", fmt.Errorf("%w: %w", sdk.ErrTooManyRequests, err)
	case ctx.Err() != nil && !signin.IsRefusal(err) && !errors.Is(err, sdk.ErrUnavailable):
		return "", fmt.Errorf("%w: %w", sdk.ErrUnavailable, err)
	}
	return "", err
}

func (cl *caller) currentPassword() string {
	if cl.passwordFile != "" {
		// On error, keep the last password. The agent's status reports the unreadable file.
		if password, err := connect.ReadPassword(cl.passwordFile); err == nil {
			cl.password = password
		}
	}
	return cl.password
}

// Refused implements sdk.TokenSource. Only a caller with a password can get another token.
func (c *callers) Refused(ctx context.Context, token string) bool {
	cl := callerOf(ctx)
	if cl == nil || cl.Name == "" {
		return false
	}
	if current := cl.session.Load(); current != nil && (token == "" || token == *current) {
		cl.session.CompareAndSwap(current, nil)
	}
	return true
}

// mayRead returns nil if the context's caller may read the keys with a prefix. Call it after taking
// the snapshot that will be returned to the caller.
func (c *callers) mayRead(ctx context.Context, prefix string) error {
	return c.check(ctx, authcache.Question{Key: prefix})
}

// mayWrite returns nil if the context's caller may write a key.
func (c *callers) mayWrite(ctx context.Context, key string) error {
	return c.check(ctx, authcache.Question{Key: key, Write: true})
}

func (c *callers) check(ctx context.Context, q authcache.Question) error {
	cl := callerOf(ctx)
	if cl == nil {
		return c.authCache.Check(ctx, &authcache.Caller{}, q)
	}
	err := c.authCache.Check(ctx, &cl.Caller, q)
	if err == nil && cl.key != (loginKey{}) && cl.session.Load() == nil && c.authCache.Status().UsersOn {
		// The check succeeded without a login, so the password must have matched a cached
		// permission decision.
		c.markVerified(cl)
	}
	return err
}

// newRouter returns a router with the same origin and host checks as a member's. Its handlers find
// the caller in the request's context.
func (a *agent) newRouter() *access.Router {
	return access.NewRouter(access.RouterConfig{
		Authorizer: access.New(nil), Hosts: a.cfg.callers.hosts, Origins: a.cfg.callers.origins, Message: 2 << 20, Budget: a.budget,
		Identify: func(q *http.Request) context.Context { return a.withAccount(a.callers.identify(q), q) },
	})
}
