// Package signin logs a client in, and makes sure that a wrong password is never mistaken for an
// outage.
//
// After a wrong password, members delay that user's logins. An [Account] therefore does not send a
// rejected password again until users or roles have changed. It also distinguishes a delayed login
// from an unreachable cluster.
//
// An Account also spares the members their password hashes. It sends the ticket from its last login
// (see core/authn), and it waits before it tries again at a member that has too many logins queued.
package signin

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/files/statefile"
)

const (
	// maxRejectionAge is how long a rejected login is cached. The cache must expire, because a
	// restored cluster may reuse an auth revision.
	maxRejectionAge = 10 * time.Second
	// minDelay is how long a login must have waited before its timeout is attributed to throttling
	// by a member. A shorter timeout proves nothing, because hashing the password may take that
	// long.
	minDelay = 500 * time.Millisecond
)

// ErrDelayed is the result of a login that timed out although the cluster was reachable.
var ErrDelayed = status.Error(codes.ResourceExhausted,
	"etcdserver: too many requests: the cluster is reachable but is delaying this user's logins, which happens after failed login attempts: check the password")

// IsRefusal reports whether a login failed because of its name or password.
func IsRefusal(err error) bool {
	if err == nil {
		return false
	}
	text := status.Convert(err).Message()
	return text == rpctypes.ErrorDesc(rpctypes.ErrGRPCAuthFailed) || strings.Contains(text, "password was given for no password user")
}

// Login holds the callbacks for one login. Only Status may be called concurrently.
type Login struct {
	// Done reports whether another goroutine has logged in meanwhile.
	Done func() bool
	// Password returns the current password.
	Password func() string
	// Authenticate sends the password with [Account.Send], and stores the resulting token.
	Authenticate func(ctx context.Context, password string) error
	// Status calls AuthStatus without credentials.
	Status func(context.Context) (*pb.AuthStatusResponse, error)
}

// Account serializes the logins of one user. It is safe for concurrent use.
type Account struct {
	slot chan struct{}
	// The rejected field describes the last login if the cluster refused it, and is nil otherwise.
	// Only the goroutine that holds the semaphore in the slot field may write it.
	rejected atomic.Pointer[rejection]
	// notBefore is the time before which no login is sent, or nil.
	notBefore atomic.Pointer[time.Time]

	// The semaphore in the slot field guards the fields below.
	deferrals int // consecutive logins that a member was too busy for
	ticket    string
	file      statefile.File // holds the ticket, if it is saved
}

type rejection struct {
	err       error
	password  string
	version   authVersion // auth version before the login; zero if not read
	at        time.Time   // time of the login
	confirmed time.Time   // when the version was last known to be current
}

type authVersion struct{ cluster, revision uint64 }

// NewAccount returns an Account with no previous logins.
func NewAccount() *Account { return &Account{slot: make(chan struct{}, 1)} }

// LogIn logs in, unless the result is already known from an earlier attempt. On failure it returns
// [ErrDelayed], [ErrBusy], the context's error, or the error from Login.Authenticate. The last of
// these may come from an earlier attempt.
func (a *Account) LogIn(ctx context.Context, l Login) error {
	for {
		if err := a.awaitTurn(ctx); err != nil {
			return err
		}
		if err := a.logInOnce(ctx, l); !errors.Is(err, ErrBusy) || ctx.Err() != nil {
			return err
		}
	}
}

func (a *Account) logInOnce(ctx context.Context, l Login) error {
	began := time.Now()
	var reachable atomic.Bool
	// Members that are known to be busy explain a timeout, and need no further calls.
	busy := a.recentlyDeferred()
	if deadline, ok := ctx.Deadline(); ok && !busy {
		probe, cancel := context.WithCancel(ctx)
		defer cancel()
		defer time.AfterFunc(deadline.Sub(began)*3/4, func() {
			_, err := l.Status(probe)
			reachable.Store(err == nil)
		}).Stop()
	}
	err := a.attempt(ctx, l, began)
	busy = busy || a.recentlyDeferred()
	if !busy && !reachable.Load() || !errors.Is(err, context.DeadlineExceeded) && status.Code(err) != codes.DeadlineExceeded {
		return err
	}
	if r := a.rejected.Load(); r != nil {
		return r.err
	}
	if busy {
		return ErrBusy
	}
	if time.Since(began) >= minDelay {
		return ErrDelayed
	}
	return err
}

func (a *Account) attempt(ctx context.Context, l Login, began time.Time) error {
	if !chanutil.Acquire(ctx, a.slot) {
		return ctx.Err()
	}
	defer func() { <-a.slot }()
	if l.Done() {
		return nil
	}
	if a.pause() > 0 {
		return ErrBusy
	}
	next := rejection{password: l.Password(), at: time.Now()}
	next.confirmed = next.at
	switch r := a.rejected.Load(); {
	case r == nil:
	case r.password != next.password:
		a.rejected.Store(nil)
	case r.confirmed.After(began):
		return r.err
	default:
		next.version = currentVersion(ctx, l)
		if next.version == r.version && r.version != (authVersion{}) && next.at.Sub(r.at) < maxRejectionAge {
			next.err, next.at = r.err, r.at
			a.rejected.Store(&next)
			return r.err
		}
	}
	switch next.err = l.Authenticate(ctx, next.password); {
	case next.err == nil:
		a.rejected.Store(nil)
	case IsRefusal(next.err):
		a.rejected.Store(&next)
	case a.pause() > 0:
		return ErrBusy
	}
	return next.err
}

// currentVersion returns the version of users and roles, or zero if the cluster does not report it
// within minDelay.
func currentVersion(ctx context.Context, l Login) authVersion {
	ctx, cancel := context.WithTimeout(ctx, minDelay)
	defer cancel()
	r, err := l.Status(ctx)
	if err != nil {
		return authVersion{}
	}
	return authVersion{r.GetHeader().GetClusterId(), r.GetAuthRevision()}
}
