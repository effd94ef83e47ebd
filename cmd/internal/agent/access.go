package agent

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/musterhq/muster/cmd/internal/support/connect"
	"github.com/musterhq/muster/internal/identity/binding"
	"github.com/musterhq/muster/internal/identity/historyid"
	"github.com/musterhq/muster/internal/identity/profile"
	"github.com/musterhq/muster/internal/identity/signin"
	"github.com/musterhq/muster/internal/protocol/clientinfo"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

const (
	// loginTimeout is the time limit of one login.
	loginTimeout = 3 * time.Second
	// refusedAfter is the number of consecutive login timeouts after which the agent assumes that
	// the cluster rejects its credentials.
	refusedAfter = 3
)

// credentialState is the state of the agent's own credentials.
type credentialState struct {
	failures atomic.Int64 // consecutive logins that failed although the cluster was reachable
	// tlsFiles is the result of tlsDigest at startup or at the last reload. It is guarded by
	// agent.reloading.
	tlsFiles string
}

// tlsDigest returns a value that changes with the contents of the client's TLS files. It
// ignores an identity's files, because a renewal is no reason to drop connections.
func (a *agent) tlsDigest() (digest string) {
	for _, file := range []string{a.access().CA, a.access().Cert, a.access().Key} {
		data, _ := os.ReadFile(file) // connect.Access reports unreadable files
		digest += fmt.Sprintf("%x", sha256.Sum256(data))
	}
	return digest
}

// reloadCredentials checks the credential files, and returns a function that applies them. Only the
// TLS files need to be applied, because an open connection would otherwise keep its old
// certificate. The password file is reread at each login anyway.
func (a *agent) reloadCredentials(next *settings) (apply func(), err error) {
	digest := a.tlsDigest()
	if _, err := a.access().Config(); err != nil {
		return nil, err
	}
	if err := a.cfg.callers.checkPasswordFile(); err != nil {
		return nil, err
	}
	changed := digest != a.credentials.tlsFiles
	if err := connect.CheckCertificate(a.access().Cert, time.Now()); err != nil && changed {
		return nil, err // keep the connections, which may still work
	}
	return func() {
		if changed {
			a.credentials.tlsFiles = digest
			a.client.RenewTLS()
			a.callers.Client.RenewTLS()
		}
		if a.identity != nil && next.enroll.stored != nil {
			a.identity.Offer(next.enroll.stored)
		}
		a.callers.RecheckDefault()
	}, nil
}

func (c *callerConfig) checkPasswordFile() error {
	if c.passwordFile == "" {
		return nil
	}
	if _, err := connect.ReadPassword(c.passwordFile); err != nil {
		return fmt.Errorf("--default-password-file: %w", err)
	}
	return nil
}

// history returns the history ID of the cluster that the agent is bound to. It is safe for
// concurrent use.
func (a *agent) history() historyid.ID { return binding.Of(a.client.Conn()).Current().History }

// authStatus calls AuthStatus and records whether the agent can log in. It first asks over the
// connection that updates the registry cache. That way, after an outage, the cached permissions can
// be confirmed as soon as the registry cache receives new data.
func (a *agent) authStatus(ctx context.Context) (*pb.AuthStatusResponse, error) {
	ctx = clientinfo.Background(ctx, loginTimeout)
	var trailer metadata.MD
	r, err := pb.NewAuthClient(a.client.Conn()).AuthStatus(ctx, &pb.AuthStatusRequest{}, grpc.Trailer(&trailer))
	if a.identity != nil {
		a.identity.Observe(profile.Generation(trailer))
	}
	if err == nil {
		a.credentials.failures.Store(0)
		return r, nil
	}
	refused, busy := errors.Is(err, sdk.ErrUnauthenticated), signin.IsBusy(err)
	if refused {
		a.credentials.failures.Store(refusedAfter)
	}
	e, ok := errors.AsType[*sdk.Error](err)
	if ok && e.Method == pb.Auth_AuthStatus_FullMethodName && sdk.IsTransient(e) {
		return nil, err // the agent's credentials are not the cause
	}
	// Try again without logging in, since AuthStatus needs no login. If this call succeeds, the
	// first call must have failed at the login. This detects a wrong password even if members
	// throttle the user's logins so much that they time out.
	r, err = pb.NewAuthClient(a.callers.Client.Conn()).AuthStatus(ctx, &pb.AuthStatusRequest{})
	if err == nil && !refused && !busy && r.Enabled && a.access().User != "" {
		a.credentials.failures.Add(1)
	}
	return r, err
}

// silence implements [authcache.Config.Silence]. An agent with a password polls while it has no stream,
// because a login that keeps timing out looks like an outage.
func (a *agent) silence() error {
	tracker := pulse.Of(a.client.Conn())
	if a.access().User != "" && !tracker.Listening() {
		return nil
	}
	return tracker.Silence()
}

// reportAccess adds two sections to the agent's status: its own credentials and its callers'
// permissions. It runs after the agent's parts have started.
func (a *agent) reportAccess() {
	a.report(a.accessStatus)
	if slices.ContainsFunc(a.openListeners(), func(l listener) bool { return l.Flag == "http-listen" || l.Flag == "consul-listen" }) {
		a.report(a.permissionStatus)
	}
}

func (a *agent) accessStatus() partStatus {
	own, cluster := a.access(), a.callers.Status()
	user, _, _ := strings.Cut(own.User, ":")
	s := partStatus{Name: "access", Summary: "no user"}
	switch {
	case a.identity != nil:
		s.Summary = "user " + a.identity.User()
	case user != "":
		s.Summary = "user " + user
	case own.Cert != "":
		s.Summary = "certificate " + own.Cert
	case cluster.UsersOn && (a.cache.catalog.Load() != nil || a.registrar != nil && len(a.registrar.Services()) > 0):
		s.addProblem(true, "the cluster has authentication enabled, and the agent has no user: set --user and --password-file, or --cert and --key, or --enroll-file")
	}
	// Only an accepted caller gets beats, and authStatus is not called while they arrive.
	if _, beating := pulse.Of(a.client.Conn()).Current(); beating {
		a.credentials.failures.Store(0)
	}
	if a.credentials.failures.Load() >= refusedAfter {
		remedy := "correct --user and restart the agent"
		if own.PasswordFile != "" {
			remedy = "write the current password to " + own.PasswordFile
		}
		s.addProblem(true, "the cluster refuses the login of user %q, so service registrations will expire and lookups will return stale data: %s", user, remedy)
	}
	// Invalid credential files make the agent unready only if it has also lost its connection. An
	// open connection keeps working after its certificate expires.
	for _, problem := range own.Problems(time.Now()) {
		s.addProblem(cluster.ConfirmErr != nil, "%s", problem)
	}
	if cluster.ConfirmErr != nil {
		s.addProblemFrom(causeConnection, false, "the cluster does not answer: %v", cluster.ConfirmErr)
	}
	return s
}

func (a *agent) permissionStatus() partStatus {
	cache := a.callers.Status()
	s := partStatus{Name: "permissions", Summary: "confirmed"}
	switch {
	case !cache.Usable:
		s.Summary = "unknown"
		s.addProblemFrom(causeConnection, true, "cannot verify users and roles with the cluster: HTTP lookups fail until the cluster responds")
	case cache.ConfirmErr != nil:
		s.Summary = "stale"
		s.addProblemFrom(causeConnection, false, "cannot verify users and roles with the cluster: cached permissions apply, and callers without cached permissions get HTTP 503")
	case a.revocation() != "":
		s.Summary = "confirmed for callers only: the agent's identity was revoked"
	}
	if cache.DefaultRefused {
		s.addProblem(true, "the cluster refuses the login of --default-user %q: write the current password to %s", a.cfg.callers.user, a.cfg.callers.passwordFile)
	}
	if err := a.cfg.callers.checkPasswordFile(); err != nil {
		s.addProblem(false, "%v; the previous password stays in use until a restart", err)
	}
	if cache.SaveErr != nil {
		s.addProblem(false, "cached permissions cannot be saved, so after a restart HTTP lookups will fail until the cluster is reachable: %v", cache.SaveErr)
	}
	return s
}
