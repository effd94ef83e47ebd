package agent

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/spf13/pflag"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/muster/agent/permits"
	"github.com/musterhq/muster/cmd/muster/connect"
	"github.com/musterhq/muster/core/door"
	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/sdk"
)

const (
	// noToken is sent for an anonymous caller. A call without any token would count as the user of the agent's client certificate.
	noToken   = "anonymous"
	maxLogins = 256
)

// callerConfig says how the agent's HTTP ports treat their callers.
type callerConfig struct {
	hosts, origins     []string
	user, passwordFile string
}

func (c *callerConfig) declare(f *pflag.FlagSet) {
	f.StringSliceVar(&c.hosts, "host-whitelist", nil, "host names that HTTP requests may use, besides localhost and addresses")
	f.StringSliceVar(&c.origins, "cors", nil, "web sites, as scheme://host:port, whose pages may call the HTTP API")
	f.StringVar(&c.user, "default-user", "", "user for HTTP requests without credentials; it must differ from --user")
	f.StringVar(&c.passwordFile, "default-password-file", "", "file with the password of --default-user")
}

func (c *callerConfig) validate(own connect.Access) error {
	if (c.user == "") != (c.passwordFile == "") {
		return errors.New("--default-user and --default-password-file belong together: give both or neither")
	}
	if name, _, _ := strings.Cut(own.User, ":"); c.user != "" && c.user == name {
		return fmt.Errorf("--default-user %q is the agent's own user, which every program on this host could then use: add another user", name)
	}
	return nil
}

// callers makes calls to the cluster in the name of the programs that call the agent. Any goroutine may use it.
type callers struct {
	// client acts as the caller that a call's context carries, and as nobody if there is none.
	client   *sdk.Client
	permits  *permits.Cache
	fallback *caller // for requests without credentials
	logins   *lru.Cache[[sha256.Size]byte, *caller]
}

type caller struct {
	permits.Caller
	session   atomic.Pointer[string] // the token that the password was exchanged for
	loggingIn chan struct{}
	// The default user's password is read from passwordFile for each login. loggingIn guards
	// password, the last one that could be read.
	passwordFile, password string
}

type callerKey struct{}

// callerOf returns nil for a context that belongs to no request.
func callerOf(ctx context.Context) *caller {
	who, _ := ctx.Value(callerKey{}).(*caller)
	return who
}

func openCallers(ctx context.Context, a *agent, store sdk.Config) (c *callers, err error) {
	c = new(callers)
	if c.logins, err = lru.New[[sha256.Size]byte, *caller](maxLogins); err != nil {
		return nil, err
	}
	cfg := permits.Config{File: a.cfg.path("permits"), Epoch: a.authEpoch, Version: a.copy.revision, History: a.history, Logger: a.log}
	c.fallback = c.newCaller(permits.Caller{Name: a.cfg.callers.user, Configured: true})
	if c.fallback.Name != "" {
		c.fallback.passwordFile = a.cfg.callers.passwordFile
		if c.fallback.password, err = connect.ReadPassword(c.fallback.passwordFile); err != nil {
			return nil, fmt.Errorf("--default-password-file: %w", err)
		}
		cfg.Default, cfg.Usual = &c.fallback.Caller, permits.Question{Key: discovery.Prefix}
	}
	store.Username, store.Password, store.PasswordFrom, store.Tokens = "", "", nil, c
	if c.client, err = sdk.Open(ctx, store); err != nil {
		return nil, err
	}
	a.onStop(c.client.Close)
	c.permits = permits.New(cfg)
	return c, nil
}

func (c *callers) newCaller(credentials permits.Caller) *caller {
	who := &caller{Caller: credentials, password: credentials.Password, loggingIn: make(chan struct{}, 1)}
	who.Ask = func(ctx context.Context, q permits.Question) (err error) {
		ctx = context.WithValue(ctx, callerKey{}, who)
		if q.Write { // the branch never runs, but the cluster checks its permission
			_, err = c.client.Txn(ctx, sdk.Txn{Else: []sdk.Op{sdk.OpDelete(q.Key)}})
		} else {
			_, err = c.client.Get(ctx, q.Key, sdk.WithPrefix(), sdk.WithCountOnly())
		}
		if isEtcdError(err, rpctypes.ErrGRPCAuthOldRevision) {
			return sdk.ErrUnauthenticated
		}
		return err
	}
	return who
}

func isEtcdError(err, want error) bool {
	return err != nil && status.Convert(err).Message() == rpctypes.ErrorDesc(want)
}

// enter returns a request's context with the caller that its Authorization header names.
func (c *callers) enter(q *http.Request) context.Context {
	if name, password, ok := q.BasicAuth(); ok {
		return c.withToken(q.Context(), name+":"+password)
	}
	return c.withToken(q.Context(), strings.TrimPrefix(q.Header.Get("Authorization"), "Bearer "))
}

// withToken returns a context whose caller is given by a token or by NAME:PASSWORD. An empty token means the default user.
func (c *callers) withToken(ctx context.Context, token string) context.Context {
	who := c.fallback
	switch name, password, isLogin := strings.Cut(token, ":"); {
	case isLogin:
		key := sha256.Sum256([]byte(token))
		who = c.newCaller(permits.Caller{Name: name, Password: password})
		c.logins.ContainsOrAdd(key, who)
		if shared, ok := c.logins.Get(key); ok {
			who = shared
		}
	case strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }): // gRPC can't carry it, so it is nobody's
		who = c.newCaller(permits.Caller{})
	case token != "":
		who = c.newCaller(permits.Caller{Token: token})
	}
	return context.WithValue(ctx, callerKey{}, who)
}

// Token implements sdk.TokenSource.
func (c *callers) Token(ctx context.Context) (string, error) {
	who := callerOf(ctx)
	if who == nil {
		return noToken, nil
	}
	if who.Name == "" {
		return cmp.Or(who.Token, noToken), nil
	}
	select {
	case who.loggingIn <- struct{}{}:
		defer func() { <-who.loggingIn }()
	case <-ctx.Done():
		return "", fmt.Errorf("%w: %w", sdk.ErrUnavailable, ctx.Err())
	}
	if token := who.session.Load(); token != nil {
		return *token, nil
	}
	if who.passwordFile != "" {
		if password, err := connect.ReadPassword(who.passwordFile); err == nil { // the status reports a failure
			who.password = password
		}
	}
	r, err := pb.NewAuthClient(c.client.Conn()).Authenticate(ctx, &pb.AuthenticateRequest{Name: who.Name, Password: who.password})
	if err != nil && !isEtcdError(err, rpctypes.ErrGRPCAuthNotEnabled) {
		return "", err
	}
	token := cmp.Or(r.GetToken(), noToken)
	who.session.Store(&token)
	return token, nil
}

// Refused implements sdk.TokenSource. Only a caller with a password can get another token.
func (c *callers) Refused(ctx context.Context, token string) bool {
	who := callerOf(ctx)
	if who == nil || who.Name == "" {
		return false
	}
	if current := who.session.Load(); current != nil && (token == "" || token == *current) {
		who.session.CompareAndSwap(current, nil)
	}
	return true
}

// mayRead returns nil if the context's caller may read the keys with a prefix. Call it after taking the snapshot to be shown.
func (c *callers) mayRead(ctx context.Context, prefix string) error {
	return c.check(ctx, permits.Question{Key: prefix})
}

// mayWrite returns nil if the context's caller may write a key.
func (c *callers) mayWrite(ctx context.Context, key string) error {
	return c.check(ctx, permits.Question{Key: key, Write: true})
}

func (c *callers) check(ctx context.Context, q permits.Question) error {
	if who := callerOf(ctx); who != nil {
		return c.permits.Check(ctx, &who.Caller, q)
	}
	return c.permits.Check(ctx, &permits.Caller{}, q)
}

// newRouter returns a router with the members' guards against web pages. Its handlers find the caller in the request's context.
func (a *agent) newRouter(routes []door.Route) *door.Router {
	return door.NewRouter(door.RouterConfig{
		Door: door.New(nil), Routes: routes, Hosts: a.cfg.callers.hosts, Origins: a.cfg.callers.origins, Identify: a.callers.enter, Message: 2 << 20,
	})
}
