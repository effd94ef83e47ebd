package ctl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"os/user"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/internal/identity/enroll/exchange"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/process/config"
)

func enrollCommand(g *globals) *cobra.Command {
	var file, name string
	var timeout time.Duration
	cmd := &cobra.Command{
		Use:   "enroll",
		Short: "Trade a token for a profile",
		Long: `Trade a token from 'muster ctl token create --for client' for a profile: a directory with a key,
a certificate, and the cluster's CAs and endpoints. 'muster ctl' and Go programs that call
sdk.ConfigFromEnv find the profile and renew its certificate. Other clients can use its PEM files.
The profile works until its identity is revoked, because even an expired certificate is renewed.

The token is read from --enroll-file, or else from MUSTER_ENROLL_TOKEN. --profile says where to save
the profile. The command is safe to repeat. It replaces a profile only if its identity was revoked.
A token that was created with the identity's own --name changes its roles, and keeps its key.`,
		Example: `  muster ctl enroll --enroll-file token
  muster ctl enroll --enroll-file token --name billing \
    --profile /etc/billing/profile`,
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 { // do not quote the argument, which may be a token
				return report(cmd, g, badArgs("enroll takes no arguments: pass the token with --enroll-file FILE or %s", exchange.TokenVariable))
			}
			return nil
		},
		RunE: g.runForResult(profileResult{}, func(ctx context.Context, v *invocation, _ []string) (result, error) {
			dir, err := g.profileDir()
			if err != nil {
				return nil, err
			}
			t, err := v.readClientToken(file, dir)
			if err != nil {
				return nil, err
			}
			ctx, stop := v.interruptible(ctx)
			defer stop()
			limited, cancel := context.WithTimeout(ctx, timeout)
			defer cancel()
			enrolled, err := v.enroll(limited, dir, t, cmp.Or(name, t.Name, defaultClientName()))
			if err != nil {
				return nil, interruption(ctx, err)
			}
			if !profile.IsDefault(dir) {
				v.notef("To use this profile, pass --profile %s or set MUSTERCTL_PROFILE.\n", profile.Name(dir))
			}
			return newProfileResult(enrolled), nil
		}),
	}
	f := cmd.Flags()
	f.StringVar(&file, "enroll-file", "", "file that holds the token, or - for standard input")
	f.StringVar(&name, "name", "", "name of the identity (default: the token's name, or USER@HOST)")
	f.DurationVar(&timeout, "timeout", 30*time.Second, "how long to keep trying if no member answers")
	return cmd
}

// readClientToken returns the token to enroll with. It is zero if there is none, but dir already
// holds a profile.
func (v *invocation) readClientToken(file, dir string) (t enroll.Token, err error) {
	var found bool
	if file == "-" {
		t, found, err = exchange.ReadTokenFrom(v.in, "standard input")
	} else {
		t, found, err = exchange.ReadToken(file, config.Getenv)
	}
	if !found && (err == nil || errors.Is(err, fs.ErrNotExist)) {
		if _, openErr := profile.Open(dir); !errors.Is(openErr, fs.ErrNotExist) {
			return t, nil
		}
	}
	const create = "create a token with 'muster ctl token create --for client --role ROLE'"
	switch {
	case err != nil:
		return t, wrapFailure(exitInput, "", err)
	case !found && file != "":
		return t, &failure{code: exitInput, text: "--enroll-file " + file + " is empty", hint: create}
	case !found:
		return t, &failure{
			code: exitArgs, text: "no token was given: specify --enroll-file or set " + exchange.TokenVariable,
			hint: create + "; " + adviceNewAdmin,
		}
	case t.Kind != enroll.Client:
		command := map[enroll.Kind]string{
			enroll.Member: "server --data-dir DIR", enroll.Agent: "agent", enroll.Link: "link DC",
		}[t.Kind]
		return t, &failure{
			code: exitInput, text: fmt.Sprintf("the token is for the kind %s, not client", t.Kind),
			hint: fmt.Sprintf("use it with 'muster %s --enroll-file FILE', or %s", command, create),
		}
	}
	if v.g.flags.Changed("endpoints") { // a tunnel, perhaps; the token's pin verifies it
		t.Addresses = exchange.Addresses(slices.Concat(t.Addresses, v.g.endpoints))
		t.Entrances = exchange.Addresses(v.g.endpoints)
	}
	return t, nil
}

// enroll returns a usable profile for the token in dir, or says why dir cannot hold one.
func (v *invocation) enroll(ctx context.Context, dir string, t enroll.Token, name string) (*profile.Profile, error) {
	before, err := profile.OpenClient(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if before != nil && t.ID != "" && t.ID != before.TokenID() {
		brief, cancel := context.WithTimeout(ctx, v.g.commandTimeout)
		defer cancel()
		if before.IsCopyAt(brief, t.Addresses) {
			return nil, &failure{
				code: exitError, text: fmt.Sprintf("the token is for a restored cluster at other addresses than those of the profile in %s", dir),
				hint: "the token was not used; choose another --profile NAME, or move that directory aside if its cluster is gone",
			}
		}
	}
	p, err := profile.Enroll(ctx, dir, t, name, slog.New(retryNotes{v}))
	var unanswered *exchange.UnansweredError
	var refusal *enroll.Refusal
	switch {
	case errors.As(err, &unanswered):
		return nil, &failure{code: exitConnection, text: err.Error(), cause: err, hint: "check that a member is running and reachable, and repeat the command"}
	case err != nil:
		return nil, err
	case before == nil || p.TokenID() != before.TokenID():
		v.notef("Enrolled as %s.\n", p.User())
		return p, nil
	case t.ID == "" || t.ID == p.TokenID():
		brief, cancel := context.WithTimeout(ctx, optionalQueryTimeout)
		defer cancel()
		_ = p.Renew(brief) // only to learn of a revocation
	case !p.Trusts(t.Pin):
		return nil, &failure{
			code: exitError, text: fmt.Sprintf("the profile in %s belongs to another cluster (%s)", dir, strings.Join(p.Endpoints(), ",")),
			hint: "the token was not used; choose another --profile NAME, or move that directory aside",
		}
	case p.Name() != name && !errors.As(p.Problem(), &refusal):
		return nil, &failure{
			code: exitError, text: fmt.Sprintf("the profile in %s already holds the identity %s", dir, p.User()),
			hint: "the token was not used; choose another --profile NAME for a second identity",
		}
	}
	if problem := p.Problem(); errors.As(problem, &refusal) {
		return nil, problem
	}
	// A spent token, which the cluster forgets in the end, only means that the command was repeated.
	if r := p.Refusal(t.ID); r != nil && r.Code != enroll.TokenSpent && r.Code != enroll.TokenUnknown {
		return nil, fmt.Errorf("%s keeps its roles: %w", p.User(), r)
	}
	v.notef("Already enrolled as %s; no token was used.\n", p.User())
	return p, nil
}

// defaultClientName returns USER@HOST, without the characters that a name may not have.
func defaultClientName() string {
	login := cmp.Or(os.Getenv("USER"), "user")
	if u, err := user.Current(); err == nil {
		login = u.Username[strings.LastIndexByte(u.Username, '\\')+1:] // Windows adds the domain
	}
	host, _ := os.Hostname() // empty on failure
	return strings.TrimLeft(strings.Map(func(r rune) rune {
		if enroll.CheckName(enroll.Client, "a"+string(r)) != nil {
			return '_'
		}
		return r
	}, login+"@"+cmp.Or(host, "localhost")), "-")
}

// retryNotes is a log handler that prints the errors after which an enrollment keeps trying.
type retryNotes struct{ v *invocation }

func (retryNotes) Enabled(context.Context, slog.Level) bool { return true }
func (h retryNotes) WithAttrs([]slog.Attr) slog.Handler     { return h }
func (h retryNotes) WithGroup(string) slog.Handler          { return h }

func (h retryNotes) Handle(_ context.Context, r slog.Record) error {
	for a := range r.Attrs {
		if unanswered, ok := a.Value.Any().(*exchange.UnansweredError); ok {
			h.v.notef("Still trying: %s\n", unanswered)
		}
	}
	return nil
}
