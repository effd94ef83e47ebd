package authcache

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/relayed"
	"github.com/musterhq/muster/sdk"
)

// Token implements sdk.TokenSource. It returns a placeholder for an anonymous caller, because a
// member would attribute a call without a token to the user of the agent's client certificate.
func (c *Callers) Token(ctx context.Context) (string, error) {
	cl := CallerOf(ctx)
	if cl == nil {
		return relayed.NoToken, nil
	}
	if cl.Name == "" {
		return cmp.Or(cl.Token, relayed.NoToken), nil
	}
	if token := cl.session.Load(); token != nil {
		return *token, nil
	}
	return c.logIn(ctx, cl)
}

// logIn exchanges a caller's password for a token.
func (c *Callers) logIn(ctx context.Context, cl *Caller) (string, error) {
	auth := pb.NewAuthClient(c.Client.Conn())
	var token *string
	err := cl.account.LogIn(ctx, signin.Login{
		Done:     func() bool { token = cl.session.Load(); return token != nil },
		Password: cl.currentPassword,
		Authenticate: func(ctx context.Context, password string) error {
			var r *pb.AuthenticateResponse
			err := c.guesses.logIn(ctx, cl.Name, password, func() (err error) {
				r, err = cl.account.Send(ctx, auth, cl.Name, password)
				return err
			})
			if err != nil && !isEtcdError(err, rpctypes.ErrGRPCAuthNotEnabled) {
				return err
			}
			if err == nil {
				c.markVerified(cl)
			}
			token = new(cmp.Or(r.GetToken(), relayed.NoToken))
			cl.session.Store(token)
			return nil
		},
		Status: func(ctx context.Context) (*pb.AuthStatusResponse, error) {
			return auth.AuthStatus(context.WithValue(ctx, callerKey{}, (*Caller)(nil)), &pb.AuthStatusRequest{})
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

func (cl *Caller) currentPassword() string {
	if cl.passwordFile != "" {
		// On error, keep the last password. The agent's status reports the unreadable file.
		if password, err := connect.ReadPassword(cl.passwordFile); err == nil {
			cl.password = password
		}
	}
	return cl.password
}

// Refused implements sdk.TokenSource. Only a caller with a password can get another token.
func (c *Callers) Refused(ctx context.Context, token string) bool {
	cl := CallerOf(ctx)
	if cl == nil || cl.Name == "" {
		return false
	}
	if current := cl.session.Load(); current != nil && (token == "" || token == *current) {
		cl.session.CompareAndSwap(current, nil)
	}
	return true
}
