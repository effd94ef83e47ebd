package v3rpc

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/authn"
	"github.com/musterhq/muster/core/history"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/base/pbwire"
	"github.com/musterhq/muster/internal/identity/manualcert"
	"github.com/musterhq/muster/internal/identity/signin"
)

// Authenticate issues a token for a password. If the user's password changes during the login, it
// verifies the password again.
func (a *authServer) Authenticate(ctx context.Context, r *pb.AuthenticateRequest) (*pb.AuthenticateResponse, error) {
	var verified []byte // the hash that the password has matched
	token, err := a.logIn(ctx, r.Name, nil, func(s *auth.State) error {
		hash := s.User(r.Name).GetPassword()
		if len(verified) > 0 && bytes.Equal(hash, verified) {
			return nil
		}
		verified = hash
		return a.checkPassword(ctx, s, authn.Attempt{Name: r.Name, Password: r.Password, From: a.remote(ctx)})
	})
	if busy, ok := errors.AsType[*authn.BusyError](err); ok {
		// SetTrailer fails only if the call has already ended.
		_ = grpc.SetTrailer(ctx, metadata.Pairs(signin.RetryKey, strconv.FormatInt(busy.Wait.Milliseconds(), 10)))
	}
	if err != nil {
		return nil, toStatus(err)
	}
	return &pb.AuthenticateResponse{Header: a.header(), Token: token}, nil
}

// checkPassword verifies a password, by the call's ticket if possible. It gives a ticket to a client
// that asks for one and has none that will last.
func (a *authServer) checkPassword(ctx context.Context, s *auth.State, attempt authn.Attempt) error {
	sent := metadata.ValueFromIncomingContext(ctx, signin.TicketKey)
	if len(sent) == 0 {
		return a.passwords.Check(ctx, s, attempt)
	}
	valid, recent := a.tickets.Check(s, attempt, sent[0])
	if !valid {
		if err := a.passwords.Check(ctx, s, attempt); err != nil {
			return err
		}
	}
	if !recent && a.publishLoginKey(ctx) {
		// SetTrailer fails only if the call has already ended.
		_ = grpc.SetTrailer(ctx, metadata.Pairs(signin.TicketKey, a.tickets.Issue(s, attempt)))
	}
	return nil
}

// publishLoginKey makes all members accept this member's tickets, and reports whether they do. A
// failure is no reason to refuse a login.
func (a *authServer) publishLoginKey(ctx context.Context) bool {
	v := a.node.View()
	key, recent := a.tickets.Key(v.Auth)
	if recent {
		return true
	}
	res, err := a.node.Propose(ctx, machine.Enrollment, (&auth.Change{AddLoginKey: key}).Encode(), "", 0)
	return err == nil && res.Err == nil
}

// RedeemPass returns a login token for the user of p, as Authenticate does for a password.
func (s *Server) RedeemPass(ctx context.Context, p *authn.Pass) (string, error) {
	return s.logins.logIn(ctx, p.User(), p.Certificate, p.Check)
}

// logIn returns a token for a user if verify accepts the latest auth state. Unless cert is nil, the
// token ends with that certificate.
func (a *authServer) logIn(
	ctx context.Context, name string, cert *manualcert.Validity, verify func(*auth.State) error,
) (string, error) {
	for {
		if err := a.node.ReadBarrier(ctx); err != nil {
			return "", err
		}
		s := a.node.View().Auth
		if !s.Enabled {
			return "", auth.ErrNotEnabled
		}
		if err := verify(s); err != nil {
			return "", err
		}
		token, err := a.users.IssueBound(name, cert, s, func(digest []byte) (uint64, error) {
			res, err := a.submit(ctx, machine.Authenticate, digest, access.Caller{User: name, Revision: s.Revision})
			if err != nil {
				return 0, err
			}
			f, _, err := pbwire.Next(res.Body)
			return f.Uint, err
		})
		if err == nil {
			from := cmp.Or(a.remote(ctx), access.Remote(ctx))
			a.history.Tally(history.Event{Kind: history.Login, Action: "login", User: name, From: from})
		}
		if !errors.Is(err, auth.ErrOldRevision) {
			return token, err
		}
	}
}
