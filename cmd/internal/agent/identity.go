package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/cmd/internal/support/daemonid"
	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/identity/enroll"
	"github.com/musterhq/muster/sdk"
)

const (
	// identityDir is the directory in the data directory that holds an enrolled host's identity.
	identityDir = "identity"
	// switchTimeout limits the enrollment of a host that still has its earlier credentials. It must
	// leave the new process time to take over the lease.
	switchTimeout = 5 * time.Second
)

// enrollConfig holds the settings for enrollment.
type enrollConfig struct {
	file string
	read daemonid.TokenReader // nil in the standalone commands
	// stored is set by validation if the agent has an identity, or a token for one.
	stored *daemonid.Stored
	// anyEndpoints is set if no endpoints were configured, so that an identity supplies them.
	anyEndpoints bool
}

func (e *enrollConfig) declare(f *pflag.FlagSet) {
	f.StringVar(&e.file, "enroll-file", "", "file with a token from 'muster ctl token create --for agent', "+
		"needed only for the first start, or to change the host's permissions (default: $MUSTER_ENROLL_TOKEN)")
}

// loadIdentity reads the identity and the token, if there are any.
func (c *settings) loadIdentity() (err error) {
	e := &c.enroll
	if e.read == nil {
		return nil
	}
	e.stored, err = daemonid.Load(daemonid.Config{Kind: enroll.Agent, Dir: c.path(identityDir), File: e.file, Flag: "--enroll-file", Read: e.read})
	if err != nil || e.stored == nil {
		return err
	}
	if err := daemonid.CheckEndpoints(c.givenEndpoints()); err != nil {
		return fmt.Errorf("--endpoints: %w", err)
	}
	return nil
}

// givenEndpoints returns the configured endpoints, without any default.
func (c *settings) givenEndpoints() []string {
	if c.enroll.anyEndpoints {
		return nil
	}
	return c.access.Endpoints
}

// endpoints returns the members that the agent will connect to, as far as they are known yet.
func (c *settings) endpoints() []string {
	if c.enroll.stored != nil && c.enroll.anyEndpoints {
		return c.enroll.stored.Endpoints()
	}
	return c.access.Endpoints
}

// hasManualCredentials reports whether the agent has a user or a certificate besides any identity.
func (c *settings) hasManualCredentials() bool { return c.access.User != "" || c.access.Cert != "" }

// openIdentity sets a.identity if the agent has one. At the first start with a token, it enrolls,
// and waits for the cluster until ctx ends.
//
// An identity replaces all other credentials. While a host that has such credentials cannot enroll,
// it keeps using them, so that a bad token or an outage does not take its services out of traffic.
func (a *agent) openIdentity(ctx context.Context) error {
	cfg, stored := a.cfg, a.cfg.enroll.stored
	if stored == nil {
		return nil
	}
	if stored.Profile == nil {
		if !cfg.hasManualCredentials() {
			a.sockets.ReleaseAll() // queries must not wait for the enrollment
		}
		if err := a.checkStart(ctx); err != nil {
			return err
		}
	}
	enrollCtx := ctx
	if cfg.hasManualCredentials() {
		var cancel context.CancelFunc
		enrollCtx, cancel = context.WithTimeout(ctx, switchTimeout)
		defer cancel()
	}
	if stored.OnForeignToken == nil { // the registrar has its own way to stop
		stored.OnForeignToken = a.fail
	}
	id, err := stored.Open(enrollCtx, cfg.node, cfg.givenEndpoints(), a.log)
	if err != nil {
		if ctx.Err() != nil || !cfg.hasManualCredentials() || errors.Is(err, daemonid.ErrForeignToken) {
			return err
		}
		a.log.Error("not enrolled; using the earlier credentials", "error", err)
		s := partStatus{Name: "identity", Summary: "not enrolled"}
		s.addProblem(false, "%v; the agent uses its earlier credentials, and tries the token again at the next restart", err)
		a.report(func() partStatus { return s })
		return nil
	}
	if cfg.hasManualCredentials() || cfg.access.CA != "" {
		a.log.Warn("this host is enrolled, so --cacert, --cert, --key, --user and --password-file are ignored; remove them", "identity", stored.Dir)
	}
	a.identity = id
	return nil
}

// keepIdentity renews the certificate, follows the host's rights, and adds the identity to the
// status. The identity learns of CA rotations from the member's beats, or else from authStatus,
// which every agent with a data directory then calls every few seconds.
func (a *agent) keepIdentity(ctx context.Context) {
	if a.identity == nil {
		return
	}
	rights := make(chan struct{}, 1)
	a.registrarOptions.Rights = rights
	a.identity.OnRights = func() {
		chanutil.Signal(rights)
		a.callers.RecheckDefault()
	}
	a.spawn(ctx, func(ctx context.Context) error { a.identity.Run(ctx, nil, a.client, a.callers.Client); return nil })
	a.report(a.identityStatus)
}

type identityDetails struct {
	User string `json:"user"`
	enroll.Rights
	NotAfter time.Time `json:"not_after"`
}

func (a *agent) identityStatus() partStatus {
	d := identityDetails{a.identity.User(), a.identity.Rights(), a.identity.NotAfter()}
	s := partStatus{Name: "identity", Details: d}
	s.Summary = fmt.Sprintf("%s; services: %s; certificate until %s", d.User, describeServices(d.Services), d.NotAfter.UTC().Format(time.RFC3339))
	if a.revocation() == "" {
		s.Summary += " (renewable after expiry)"
	}
	if d.Group != "" {
		s.Summary += fmt.Sprintf("; group %s; local roles: %s", d.Group, cmp.Or(strings.Join(d.LocalRoles, ","), "none"))
	}
	if len(d.UnixUsers) > 0 {
		s.Summary += fmt.Sprintf("; Unix users with a grant: %d", len(d.UnixUsers))
	}
	// An expired or revoked agent still answers lookups from its cache, so it stays ready.
	if reason := a.revocation(); reason != "" {
		s.addProblem(false, "service registrations will expire and lookups will return stale data: %s", reason)
	} else if err := a.identity.Problem(); err != nil {
		s.addProblemFrom(causeConnection, false, "%v", err)
	}
	if err := a.identity.TokenProblem(); err != nil {
		s.addProblem(false, "%v", err)
	}
	return s
}

// revocation returns why the cluster refuses the agent's identity, or "". The registry's watch learns
// of a revocation seconds before the identity's own check does.
func (a *agent) revocation() string {
	if a.identity == nil {
		return ""
	}
	if err := a.identity.Problem(); errors.As(err, new(*daemonid.RevokedError)) {
		return err.Error()
	}
	if services := a.cache.catalog.Load(); services != nil {
		if e, ok := errors.AsType[*sdk.Error](services.Err()); ok && errors.Is(e, sdk.ErrUnauthenticated) {
			return e.Status.Message()
		}
	}
	return ""
}

// describeServices lists the allowed services in the form of the flag --services.
func describeServices(services []string) string {
	names := make([]string, len(services))
	for i, s := range services {
		switch ns, name, _ := strings.Cut(s, "/"); {
		case ns == "*":
			return "all"
		case ns == "default" && name != "*":
			names[i] = name
		default:
			names[i] = name + "." + ns
		}
	}
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ",")
}

// cloneRemedy returns what to do if another host has this agent's node name.
func (a *agent) cloneRemedy() string {
	if a.identity == nil {
		return hostNameRemedy
	}
	return "on the copy, delete " + a.cfg.path(identityDir) + " and enroll with a new token and a unique --node-name"
}
