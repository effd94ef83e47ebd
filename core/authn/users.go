package authn

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/internal/simbug"
)

// DefaultTTL is how long a token lasts: a simple one since it was last shown, a signed
// one since it was made.
const DefaultTTL = 5 * time.Minute

// ErrInvalidToken is a token that nobody was given, or no longer has.
var ErrInvalidToken = errors.New("invalid auth token")

// Config says how users log in. State and CatchUp are needed.
type Config struct {
	// State is that of the newest view, to be had by one atomic load; Index the entry
	// at which that view stands.
	State func() *auth.State
	Index func() uint64
	// CatchUp returns once the view shows everything that was acknowledged before.
	CatchUp func(context.Context) error
	// Token is the kind of tokens as etcd's --auth-token has it: "simple", or "jwt" with
	// options behind commas. Default simple.
	Token string
	// SimpleTTL is how long a simple token lasts that nobody shows. Default DefaultTTL.
	SimpleTTL time.Duration
	Now       func() time.Time // default time.Now
}

// Users knows who is who.
type Users struct {
	cfg      Config
	sessions *sessions
	signer   *signer // nil: tokens are simple
}

// NewUsers refuses options of tokens that it doesn't know, and keys that it cannot read.
func NewUsers(cfg Config) (*Users, error) {
	if cfg.Now == nil {
		cfg.Now = time.Now
	}
	u := &Users{cfg: cfg, sessions: newSessions(cmp.Or(cfg.SimpleTTL, DefaultTTL), cfg.Now)}
	kind, options, err := parseToken(cfg.Token)
	if err == nil && kind == "jwt" {
		u.signer, err = newSigner(options, cfg.Now)
	}
	if err != nil {
		return nil, fmt.Errorf("tokens %q: %w", kind, err)
	}
	return u, nil
}

// parseToken reads what etcd's --auth-token takes.
func parseToken(spec string) (kind string, options map[string]string, err error) {
	kind, rest, _ := strings.Cut(cmp.Or(spec, "simple"), ",")
	if kind != "simple" && kind != "jwt" {
		return kind, nil, errors.New("there is no such kind: take simple or jwt")
	}
	options = map[string]string{}
	if rest == "" || kind == "simple" {
		return kind, options, nil
	}
	for option := range strings.SplitSeq(rest, ",") {
		name, value, ok := strings.Cut(option, "=")
		if _, twice := options[name]; !ok || twice {
			return kind, nil, fmt.Errorf("%q is not of the form name=value, or comes twice", option)
		}
		options[name] = value
	}
	return kind, options, nil
}

// On tells whether users are on.
func (u *Users) On() bool { return u.cfg.State().Enabled }

// Who recognises a caller. A token counts before a certificate, as in etcd.
func (u *Users) Who(ctx context.Context, c access.Credentials) (access.Caller, error) {
	if c.Token != "" {
		return u.byToken(ctx, c.Token)
	}
	if c.CommonName != "" {
		return access.Caller{User: c.CommonName, Revision: u.cfg.State().Revision}, nil
	}
	return access.Caller{}, nil
}

// CheckAdmin returns nil if the caller has the root role, else the refusal.
func (u *Users) CheckAdmin(c access.Caller) error {
	err := u.cfg.State().CheckAdmin(c.User)
	if errors.Is(err, auth.ErrPermissionDenied) {
		return access.ErrForbidden // which HTTP tells apart from not being known
	}
	return err
}

// byToken recognises a token's owner. A signed one from before the last change of users
// and roles is refused as old: it may be its owner's no more.
func (u *Users) byToken(ctx context.Context, token string) (access.Caller, error) {
	if u.signer != nil {
		name, revision, ok := u.signer.read(token)
		switch {
		case !ok:
			return access.Caller{}, ErrInvalidToken
		case revision < u.cfg.State().Revision:
			return access.Caller{}, auth.ErrOldRevision
		}
		return access.Caller{User: name, Revision: revision}, nil
	}
	random, index, ok := splitToken(token)
	if !ok {
		return access.Caller{}, ErrInvalidToken
	}
	s := u.sessions.find(random)
	if s == nil && index > u.cfg.Index() {
		if err := u.catchUp(ctx); err != nil {
			return access.Caller{}, err
		}
		s = u.sessions.find(random)
	}
	state := u.cfg.State()
	if s == nil || !s.stands(state) {
		return access.Caller{}, ErrInvalidToken
	}
	return access.Caller{User: s.user, Revision: state.Revision}, nil
}

func (u *Users) catchUp(ctx context.Context) error {
	if err := u.cfg.CatchUp(ctx); err != nil {
		return fmt.Errorf("%w: %w", access.ErrUnsure, err)
	}
	return nil
}

// stands tells whether the user still has the password that he logged in with.
func (s *session) stands(state *auth.State) bool {
	user := state.User(s.user)
	if simbug.On(simbug.OldToken) {
		return user != nil
	}
	return user != nil && string(user.Password) == s.password
}

// Issue gives a token to a user whose password was right at a state. record takes a
// digest through the log, in the user's name, and returns the entry's index.
func (u *Users) Issue(name string, s *auth.State, record func(digest []byte) (index uint64, err error)) (string, error) {
	if u.signer != nil {
		return u.signer.issue(name, s.Revision)
	}
	random := newToken()
	index, err := record(Digest(random))
	if err != nil {
		return "", err
	}
	return fmt.Sprintf("%s.%d", random, index), nil
}

// Learn notes a login that the log has made known, at the time when it happened. s is
// the state right after it.
func (u *Users) Learn(s *auth.State, name string, digest []byte, at time.Time) {
	if user := s.User(name); user != nil {
		u.sessions.add(digest, name, string(user.Password), at)
	}
}
