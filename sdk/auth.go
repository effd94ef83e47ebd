package sdk

import (
	"cmp"
	"context"
	"errors"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/identity/signin"
)

// A TokenSource supplies the token of each call from the call's context. It must be safe for
// concurrent use.
type TokenSource interface {
	// Token returns the token to send. An error fails the call.
	Token(ctx context.Context) (string, error)
	// Refused is called when a member has refused a token. For a streaming call, the token argument
	// is empty. If Refused returns true, the client asks for a token again and repeats the call.
	Refused(ctx context.Context, token string) (retry bool)
}

func (f *failover) canRenewToken(ctx context.Context, refused string) bool {
	if f.cfg.Tokens != nil {
		return f.cfg.Tokens.Refused(ctx, refused)
	}
	return f.cfg.Username != ""
}

// authenticator caches the token of Config.Username. If authentication is disabled, it caches an
// empty token. That lasts until a member rejects a call because the call has no user.
type authenticator struct {
	account *signin.Account // lets one goroutine at a time fetch a token
	last    string          // the last password from Config.PasswordFrom; guarded by account
	mu      struct {
		sync.Mutex
		known bool
		token string
	}
}

func (a *authenticator) cachedToken() (string, bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.token, a.mu.known
}

// drop discards token unless it has already been replaced.
func (a *authenticator) drop(token string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.mu.token == token {
		a.mu.known, a.mu.token = false, ""
	}
}

func (a *authenticator) forget() {
	t, _ := a.cachedToken()
	a.drop(t)
}

// token returns the token for a call. If a login is needed, it logs in at member m, or at any
// member if m is nil.
func (a *authenticator) token(ctx context.Context, f *failover, m *member) (string, error) {
	cfg := &f.cfg
	if cfg.Tokens != nil {
		return cfg.Tokens.Token(ctx)
	}
	if cfg.Username == "" {
		return "", nil
	}
	if t, ok := a.cachedToken(); ok {
		return t, nil
	}
	return a.logIn(ctx, f, m, cfg.Username, func() string { return a.password(cfg) })
}

func (a *authenticator) logIn(ctx context.Context, f *failover, m *member, name string, password func() string) (token string, _ error) {
	cc, endpoint := grpc.ClientConnInterface(f), ""
	if m != nil {
		cc, endpoint = m.cc, m.name
	}
	err := a.account.LogIn(ctx, signin.Login{
		Password: password,
		Done:     func() (ok bool) { token, ok = a.cachedToken(); return ok },
		Authenticate: func(ctx context.Context, password string) error {
			resp, err := a.account.Send(ctx, pb.NewAuthClient(cc), name, password)
			if err != nil && status.Convert(err).Message() != rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthNotEnabled) {
				return err
			}
			token = resp.GetToken()
			a.mu.Lock()
			defer a.mu.Unlock()
			a.mu.known, a.mu.token = true, token
			return nil
		},
		Status: func(ctx context.Context) (_ *pb.AuthStatusResponse, err error) {
			target := m
			if target == nil {
				if target, err = f.pick(ctx); err != nil {
					return nil, err
				}
			}
			return pb.NewAuthClient(target.cc).AuthStatus(withRequireLeader(ctx), &pb.AuthStatusRequest{})
		},
	})
	const method = pb.Auth_Authenticate_FullMethodName
	e, described := errors.AsType[*Error](err)
	switch {
	case err == nil:
		return token, nil
	// Several callers may share err, so give each of them its own Error.
	case signin.IsRefusal(err):
		refusal := &Error{Method: method, Endpoint: endpoint, Status: status.Convert(err), kinds: []error{ErrUnauthenticated}}
		if described {
			refusal.Endpoint, refusal.subject = e.Endpoint, e.subject
		}
		return "", refusal
	case errors.Is(err, signin.ErrDelayed), errors.Is(err, signin.ErrBusy):
		return "", newError(ctx, method, endpoint, err, ErrTooManyRequests)
	case described:
		return "", err
	case classify(err, false, true) == tryNext:
		return "", newError(ctx, method, endpoint, err, ErrUnavailable)
	}
	return "", newError(ctx, method, endpoint, err)
}

// password returns the password for a login. It must be called only within a.account.LogIn, which
// runs one login at a time.
func (a *authenticator) password(cfg *Config) string {
	if cfg.PasswordFrom == nil {
		return cfg.Password
	}
	if password, err := cfg.PasswordFrom(); err == nil {
		a.last = password
	} else if cfg.Logger != nil {
		cfg.Logger.Warn("sdk: cannot read the password; using the previous one", "error", err)
	}
	return cmp.Or(a.last, cfg.Password)
}
