package daemonid

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"strings"
	"sync"

	"github.com/musterhq/muster/internal/files/statedir"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
)

// A TokenReader returns the token in a file, or in an environment variable if file is empty. found
// is false if there is no token.
type TokenReader func(file string) (t enroll.Token, found bool, err error)

// TakeVariable returns a TokenReader for an environment variable, which it removes from the
// environment so that templates and child processes cannot read it. The reader may be called
// repeatedly, also for the standard input.
func TakeVariable(name string) TokenReader {
	value := config.Getenv(name)
	// Unsetenv fails only for an invalid name. config.Getenv also accepts a byte order mark.
	_, _ = os.Unsetenv(name), os.Unsetenv("\ufeff"+name)
	var stdin struct {
		sync.Once
		token enroll.Token
		found bool
		err   error
	}
	return func(file string) (enroll.Token, bool, error) {
		switch file {
		case "":
			return exchange.ReadTokenFrom(strings.NewReader(value), name)
		case "-":
			stdin.Do(func() { stdin.token, stdin.found, stdin.err = exchange.ReadToken(file, nil) })
			return stdin.token, stdin.found, stdin.err
		}
		return exchange.ReadToken(file, nil)
	}
}

// Config says where an identity and its token are.
type Config struct {
	Kind enroll.Kind
	Dir  string
	// File is the token's file, and Flag is the flag that sets it, such as "--enroll-file".
	File, Flag string
	Read       TokenReader
	// For is the value of "token create --for" that messages suggest. The default is Kind.
	For string
}

// Stored is the result of Load. At least one of Profile and Token is set.
type Stored struct {
	Config
	Profile *profile.Profile // nil before the first enrollment
	Token   *enroll.Token
	// OnForeignToken, if it is set before Open, is called once the identity's cluster has disowned a
	// token. It must stop the daemon with the given error, and must not block.
	OnForeignToken func(error)
	// unusable explains why the token beside a Profile is ignored.
	unusable error
}

// Load reads the identity and the token. It returns nil if there is no identity and none was asked
// for. An unusable token is an error only if there is no identity.
func Load(cfg Config) (*Stored, error) {
	s, purpose := &Stored{Config: cfg}, cmp.Or(cfg.For, string(cfg.Kind))
	t, found, err := cfg.Read(cfg.File)
	switch {
	case found && t.Kind != cfg.Kind:
		err = fmt.Errorf("the token was created with --for %s: create one with 'muster ctl token create --for %s'", t.Kind, purpose)
	case found:
		s.Token = &t
	}
	if err != nil && cfg.File != "" {
		err = fmt.Errorf("%s: %w", cfg.Flag, err)
	}
	p, openErr := profile.Open(cfg.Dir)
	switch {
	case openErr == nil && p.Kind() != cfg.Kind:
		return nil, fmt.Errorf("%s holds the identity %s: choose another data directory", cfg.Dir, p.User())
	case openErr == nil:
		s.Profile = p
		if !errors.Is(err, os.ErrNotExist) {
			s.unusable = err
		}
		return s, nil
	case !errors.Is(openErr, os.ErrNotExist) && exists(cfg.Dir):
		return nil, openErr
	case err != nil:
		return nil, err
	case s.Token != nil:
		return s, nil
	case cfg.File != "":
		return nil, fmt.Errorf("%s: %s is empty, and there is no identity in %s: save the output of 'muster ctl token create --for %s' in that file", cfg.Flag, cfg.File, cfg.Dir, purpose)
	}
	return nil, nil
}

// exists reports whether path is known to exist. An unusable data directory is the daemon's to
// report.
func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// Name returns the identity's name, or else the name that the token prescribes, if any.
func (s *Stored) Name() string {
	if s.Profile != nil {
		return s.Profile.Name()
	}
	return s.Token.Name
}

// NodeName returns a host's node name, given the one that the setting called flag has. It returns ""
// if the default applies. The name of an identity outlasts a change of the machine's host name. s may
// be nil.
func (s *Stored) NodeName(given, flag string) (string, error) {
	if s == nil || s.Name() == "" {
		return given, nil
	}
	switch name := s.Name(); {
	case given == "" || strings.EqualFold(given, name):
		return name, nil
	case s.Profile == nil:
		return "", fmt.Errorf("the node name is set to %q, but the token is for node %q: remove %s, or create a token with --name %[1]s", given, name, flag)
	default:
		return "", fmt.Errorf("the node name is set to %q, but this host is enrolled as %q: remove %s, or delete %s and enroll with a new token", given, name, flag, s.Dir)
	}
}

// Endpoints returns the members that the identity or else the token lists.
func (s *Stored) Endpoints() []string {
	if s.Profile != nil {
		return s.Profile.Endpoints()
	}
	return s.Token.Addresses
}

// CheckEndpoints returns an error if an identity cannot be used at one of the endpoints.
func CheckEndpoints(endpoints []string) error {
	for _, e := range endpoints {
		if strings.HasPrefix(e, "http://") {
			return fmt.Errorf("%s does not use TLS, which an enrolled identity needs: use https://, or omit the endpoints", e)
		}
	}
	return nil
}

// Open returns the identity. If there is none yet, it enrolls under the given name, and waits for
// the cluster until ctx ends. If endpoints is not empty, it replaces the cluster's own list of
// members. It fails with [ErrForeignToken] if the identity's cluster does not know the token's CA.
func (s *Stored) Open(ctx context.Context, name string, endpoints []string, log *slog.Logger) (*Identity, error) {
	if s.Profile != nil {
		id := newIdentity(s.Profile, endpoints, log)
		id.Offer(s)
		if err := id.vetToken(ctx); errors.Is(err, ErrForeignToken) {
			return nil, err
		} else if err != nil {
			log.Warn("the identity does not know the enrollment token's CA; asking its cluster until that answers. "+
				"If that cluster is gone or its CAs were reset, move the identity's directory aside",
				"directory", id.Dir(), "error", err)
		}
		id.onForeign = s.OnForeignToken
		return id, nil
	}
	p, err := profile.Enroll(ctx, s.Dir, withEndpoints(*s.Token, endpoints), name, log)
	if err != nil {
		return nil, fmt.Errorf("cannot enroll as %s: %w", enroll.User(s.Kind, name), err)
	}
	log.Info("enrolled", "user", p.User(), "directory", p.Dir())
	id := newIdentity(p, endpoints, log)
	id.onForeign = s.OnForeignToken
	id.suspectToken(s.Token) // another process may have enrolled in the same directory meanwhile
	return id, nil
}

// withEndpoints adds the configured endpoints to a token's addresses, which may be unreachable from
// behind a proxy. The token's pin verifies the member at any address.
func withEndpoints(t enroll.Token, endpoints []string) enroll.Token {
	t.Addresses = exchange.Addresses(slices.Concat(endpoints, t.Addresses))
	return t
}

// SystemDataDir returns the default data directory of a daemon that runs as root.
func SystemDataDir(systemDir string) string { return statedir.System(systemDir) }

// DefaultDataDir returns the directory in which a daemon keeps its identity and its other state.
func DefaultDataDir(systemDir string, getenv func(string) string) string {
	return statedir.Default(systemDir, getenv)
}
