package authcache

import (
	"context"
	"crypto/subtle"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	lru "github.com/hashicorp/golang-lru/v2"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/limit/fairshare"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/sdk"
)

const (
	maxPasswords = 256
	// MaxCredentials limits the size of a caller's credentials, in bytes. The limit is larger than
	// any real token or password, and smaller than the limit that members apply.
	MaxCredentials = 16 << 10
)

// Callers tells who is calling the agent and what they may do, on all ports. It is safe for
// concurrent use, and [Cache.Run] must be running.
type Callers struct {
	*Cache
	// Client sends each call on behalf of the caller that is stored in the call's context. If the
	// context has no caller, the call is anonymous. The creator must open it, with the Callers as
	// its token source.
	Client *sdk.Client

	own      *sdk.Client // acts as the agent's own user
	fallback *Caller     // for requests without credentials
	local    *Caller     // has the local roles; nil without Config.Local
	// unixUsers maps the name of each Unix user that has been admitted to its *Caller.
	unixUsers sync.Map
	latest    latestRights
	guesses   *guessLimit
	// The table verified holds the callers whose passwords the cluster has accepted. The cache
	// attempts holds those with other passwords.
	verified *fairshare.Table[digest, *Caller]
	attempts *lru.Cache[digest, *Caller]
	// registrants maps each user to the credentials that the user presented when last changing a
	// registration.
	registrants *fairshare.Table[string, *Caller]

	logins   *fairshare.Table[string, *Login] // by token
	accounts *Accounts                        // nil unless the etcd endpoint caches keys
}

// A Caller holds the credentials of a client: a Token, or a Name and a Password, or nothing for an
// anonymous client. It must not be modified after its first use.
type Caller struct {
	Name, Password, Token string
	// Configured is set if the password comes from the agent's configuration. In that case, the
	// cache saves only the user name to its file.
	Configured bool
	// Registrant is set if the caller is not a client but a health check, which the user in Name
	// registered. The agent then checks that user's permissions without having the user's
	// credentials.
	Registrant bool
	// Ask checks a permission at the cluster with the caller's credentials.
	Ask func(context.Context, Question) error
	// Whose, if set, asks the cluster which user the Token belongs to. It returns "" on failure.
	Whose func(context.Context) string

	// localUser is set for a caller that stands for programs on the host; see local.go.
	localUser string
	// unadmitted is set for an anonymous caller that would get the local roles if there were any.
	unadmitted bool

	id      string                 // guarded by Cache.mu
	key     digest                 // zero unless the client sent a password
	session atomic.Pointer[string] // the token that the password was exchanged for
	account *signin.Account        // nil if the caller has no user name
	// The default user's password is read from passwordFile for each login. The field password
	// holds the last value that could be read. It is accessed only during a login, and the field
	// account allows only one login at a time.
	passwordFile, password string
}

// IsAnonymous reports whether the caller has no credentials.
func (cl *Caller) IsAnonymous() bool { return cl.Name == "" && cl.Token == "" }

// SentPassword reports whether the client sent a name and a password.
func (cl *Caller) SentPassword() bool { return cl.key != digest{} }

type callerKey struct{}

// CallerOf returns the caller of a request's context, or nil if the context belongs to no request.
func CallerOf(ctx context.Context) *Caller {
	cl, _ := ctx.Value(callerKey{}).(*Caller)
	return cl
}

// Combinable returns a request's context with which recipes may combine its writes with those of
// other requests that have the same credentials.
func Combinable(ctx context.Context) context.Context {
	cl := CallerOf(ctx)
	if cl == nil {
		return ctx
	}
	type credentials struct {
		name, token string
		password    digest
	}
	return clientinfo.WithCaller(ctx, credentials{cl.Name, cl.Token, cl.key})
}

// A DefaultUser is the user for HTTP requests without credentials. The zero value means none.
type DefaultUser struct {
	Name string
	// Password is the content of PasswordFile at startup.
	Password, PasswordFile string
	// TicketFile is where the user's login ticket is saved. Other callers' tickets stay in memory,
	// because the host does not store their passwords.
	TicketFile string
}

// matches reports whether a name and password are the user's current ones.
func (u DefaultUser) matches(name, password string) bool {
	if name != u.Name || name == "" {
		return false
	}
	if current, err := connect.ReadPassword(u.PasswordFile); err == nil {
		u.Password = current
	}
	return subtle.ConstantTimeCompare([]byte(password), []byte(u.Password)) == 1
}

// NewCallers returns the Callers of an agent whose own client is own. It sets cfg.Default from
// user.
func NewCallers(cfg Config, own *sdk.Client, user DefaultUser) *Callers {
	attempts, _ := lru.New[digest, *Caller](maxPasswords) // fails only for a size below 1
	c := &Callers{
		own: own, verified: fairshare.NewTable[digest, *Caller](maxPasswords), attempts: attempts,
		registrants: fairshare.NewTable[string, *Caller](maxPasswords), logins: fairshare.NewTable[string, *Login](maxLogins),
		// Exempt only the default user's password. If the limit also knew the agent's own password,
		// callers could guess that one faster. The agent's own logins bypass the limit instead.
		guesses: newGuessLimit(user.matches),
	}
	c.fallback = c.newCaller(&Caller{Name: user.Name, Configured: true})
	if user.Name != "" {
		c.fallback.account = signin.OpenAccount(user.TicketFile, cfg.Logger)
		c.fallback.passwordFile, c.fallback.password = user.PasswordFile, user.Password
		cfg.Default = c.fallback
	}
	c.Cache = New(cfg)
	if cfg.Local != nil {
		c.local = c.newCaller(&Caller{Token: string(cfg.Local.Token), localUser: enroll.LocalUser(cfg.Local.Node)})
		c.prefetched = c.localCallers
	}
	return c
}

// newCaller connects a caller that has only its credentials to the cluster, and returns it.
func (c *Callers) newCaller(cl *Caller) *Caller {
	cl.password = cl.Password
	if cl.Name != "" {
		cl.account = signin.NewAccount()
	}
	if cl.Token != "" {
		cl.Whose = func(ctx context.Context) string { return c.lookUpUser(ctx, cl) }
	}
	cl.Ask = func(ctx context.Context, q Question) (err error) {
		ctx = context.WithValue(ctx, callerKey{}, cl)
		// To check write permission without writing, send a delete in an Else branch that never
		// runs. The cluster checks permissions for both branches.
		if q.Write {
			_, err = c.Client.Txn(ctx, sdk.Txn{Else: []sdk.Op{sdk.OpDelete(q.Key)}})
		} else {
			_, err = c.Client.Get(ctx, q.Key, sdk.WithPrefix(), sdk.WithCountOnly())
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

// Identify returns the request's context with the caller from its Authorization header. A request
// without one gets the default user if there is one, and otherwise may get the local roles.
func (c *Callers) Identify(q *http.Request) context.Context {
	credentials := httpx.CredentialsOf(q)
	if credentials.Basic {
		return c.WithToken(q.Context(), credentials.Name+":"+credentials.Password)
	}
	if credentials.Token == "" && c.fallback.Name == "" && c.RequestQualifies(q) {
		if credentials.Token = c.LocalToken(); credentials.Token == "" {
			return context.WithValue(c.WithToken(q.Context(), ""), callerKey{}, c.newCaller(&Caller{unadmitted: true}))
		}
	}
	return c.WithToken(q.Context(), credentials.Token)
}

// IdentifyWithoutDefault is like Identify, but a request without credentials is anonymous even if
// there is a default user.
func (c *Callers) IdentifyWithoutDefault(q *http.Request) context.Context {
	ctx := c.Identify(q)
	if CallerOf(ctx) == c.fallback {
		return context.WithValue(ctx, callerKey{}, c.newCaller(&Caller{}))
	}
	return ctx
}

// WithToken returns a context that carries the caller identified by token, which is an auth token
// or NAME:PASSWORD. An empty token means the default user.
func (c *Callers) WithToken(ctx context.Context, token string) context.Context {
	cl := c.fallback
	switch name, password, isLogin := strings.Cut(token, ":"); {
	case len(token) > MaxCredentials || !utf8.ValidString(token): // no member would accept it
		cl = c.newCaller(&Caller{})
	case c.IsLocal(token):
		cl = c.localCallerOf(token)
	case isLogin:
		cl = c.withPassword(name, password)
	case strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }):
		// gRPC cannot send this token
		cl = c.newCaller(&Caller{})
	case token != "":
		cl = c.newCaller(&Caller{Token: token})
	}
	return fairshare.WithUser(context.WithValue(ctx, callerKey{}, cl), c.registrant)
}

// withPassword returns the caller for a user name and password. All requests with the same
// credentials share one caller.
func (c *Callers) withPassword(name, password string) *Caller {
	key := digestOf(name, password)
	if cl, ok := c.verified.Get(key); ok {
		return cl
	}
	cl := c.newCaller(&Caller{Name: name, Password: password})
	cl.key = key
	c.attempts.ContainsOrAdd(key, cl)
	if shared, ok := c.attempts.Get(key); ok {
		return shared
	}
	return cl
}

// markVerified moves a caller with a verified password to c.verified, where other users' login
// attempts cannot evict it.
func (c *Callers) markVerified(cl *Caller) {
	if cl.SentPassword() && !c.verified.Contains(cl.key) {
		c.verified.Add(cl.Name, cl.key, cl)
		c.attempts.Remove(cl.key)
		c.guesses.accept(cl.Name, cl.key)
	}
}

// VerifiedUser returns the user of a context's caller, or "" while the credentials are unverified.
func (c *Callers) VerifiedUser(ctx context.Context) string {
	cl := CallerOf(ctx)
	if cl == nil || cl.SentPassword() && !c.verified.Contains(cl.key) {
		return ""
	}
	return c.User(cl)
}
