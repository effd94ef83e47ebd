package agent

import (
	"context"
	"errors"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/internal/protocol/pulse"
	"github.com/musterhq/muster/sdk"
)

const webPath = "/v1/services/web"

func TestAChangedPasswordIsReportedAndThenReadFromItsFile(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser + asDefaultUser + withHTTP + withService)
	f.awaitReady()
	f.setPassword("host", "host-2")
	if _, err := f.agent.client.Get(f.ctx, "/muster/x"); !errors.Is(err, sdk.ErrUnauthenticated) {
		t.Fatalf("a read with the old password returned %v", err)
	}
	if epoch, err := f.agent.authStatus(f.ctx); err != nil || !epoch.Enabled || !f.agent.history().Known() {
		t.Errorf("without its own login the agent got the epoch %+v, %v", epoch, err)
	}
	f.awaitProblem("access", "write the current password to "+f.path("host.pw"))
	f.wantUnready()

	f.write("host.pw", "host-2\n")
	f.done(f.agent.client.Get(f.ctx, "/muster/x"))
	f.done(f.agent.authStatus(f.ctx))
	f.awaitNoProblem("access")
	f.awaitReady()
	if f.gauge("muster_agent_ready", "") != 1 {
		t.Error("muster_agent_ready is not 1")
	}

	// A password file is briefly empty while it is rewritten. The agent must then keep the last
	// password that it read.
	f.write("host.pw", "")
	f.setPassword("host", "host-2")
	f.done(f.agent.client.Get(f.ctx, "/muster/x"))
	f.awaitProblem("access", "the first line is empty")
	f.wantCode("/readyz", "", http.StatusOK)
	f.wantFailure("the first line is empty", "reload")
}

func TestBeatsClearARefusedLogin(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser + withHTTP)
	f.awaitReady()
	f.await("beats", func() bool { _, beating := pulse.Of(f.agent.client.Conn()).Current(); return beating })
	f.agent.credentials.failures.Store(refusedAfter)
	if s := f.agent.accessStatus(); s.Unready != "" {
		t.Errorf("while beats arrive: %+v", s)
	}
}

// stalledLogin is a token source whose logins time out, as they do when a member delays them.
type stalledLogin struct{}

func (stalledLogin) Token(context.Context) (string, error) { return "", context.DeadlineExceeded }
func (stalledLogin) Refused(context.Context, string) bool  { return false }

func TestLoginsThatKeepTimingOutCountAsRefused(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser)
	stalled, err := sdk.Open(f.ctx, sdk.Config{Endpoints: []string{f.endpoint}, Tokens: stalledLogin{}})
	f.ok(err)
	defer stalled.Close()
	a := &agent{cfg: f.agent.cfg, client: stalled, callers: f.agent.callers}
	for n := 1; n <= refusedAfter; n++ {
		if epoch, err := a.authStatus(f.ctx); err != nil || !epoch.Enabled {
			t.Fatalf("got the epoch %+v, %v", epoch, err)
		}
		if s := a.accessStatus(); (s.Unready != "") != (n == refusedAfter) {
			t.Errorf("after %d timeouts: %+v", n, s)
		}
	}
}

func TestTheDefaultUsersPasswordIsReadAgain(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser + asDefaultUser + withHTTP + withService)
	f.awaitCode(webPath, "", http.StatusOK)
	f.setPassword("guest", "guest-2")
	f.awaitCode(webPath, "", http.StatusUnauthorized)
	f.awaitProblem("permissions", `--default-user "guest"`)
	f.wantUnready()

	f.write("guest.pw", "guest-2")
	f.done(f.command("reload"))
	f.awaitNoProblem("permissions")
	f.wantCode(webPath, "", http.StatusOK)

	f.ok(os.Remove(f.path("guest.pw")))
	f.setPassword("guest", "guest-2")
	f.ok(authcache.CallerOf(f.agent.callers.WithToken(f.ctx, "")).Ask(f.ctx, authcache.Question{Key: "/muster/"}))
	f.awaitProblem("permissions", "--default-password-file")
	f.wantFailure("--default-password-file", "reload")
	f.stop()
	if _, err := f.open(); err == nil || !strings.Contains(err.Error(), "--default-password-file") {
		t.Errorf("starting without the file returned %v", err)
	}
}

func TestCallersNeverGetTheAgentsPermissions(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(asHostUser + withHTTP + withService)
	f.awaitCode(webPath, "guest:guest-1", http.StatusOK)
	login, err := f.auth.Authenticate(f.ctx, &pb.AuthenticateRequest{Name: "guest", Password: "guest-1"})
	f.ok(err)
	for credentials, want := range map[string]int{
		login.Token: 200, "": 401, "guest:wrong": 401, "no-token": 401, "tök": 401, "nobody:nobody-1": 403,
	} {
		f.wantCode(webPath, credentials, want)
	}
	c := f.agent.callers
	if _, err := c.Client.Get(f.ctx, "/muster/x"); !errors.Is(err, sdk.ErrUnauthenticated) {
		t.Errorf("a call without a caller returned %v", err)
	}
	if err := c.MayRead(f.ctx, "/muster/"); !errors.Is(err, sdk.ErrUnauthenticated) {
		t.Errorf("a check without a caller returned %v", err)
	}
	if err := c.MayWrite(c.WithToken(f.ctx, login.Token), "/muster/x"); !errors.Is(err, sdk.ErrPermissionDenied) {
		t.Errorf("a reader's permission to write: %v", err)
	}
	f.done(f.root.Put(f.ctx, "/muster/x", []byte("kept")))
	f.ok(c.MayWrite(c.WithToken(f.ctx, "host:host-1"), "/muster/x"))
	if !strings.Contains(f.registry(), "kept") {
		t.Error("checking a permission deleted the key")
	}
	f.done(f.auth.UserRevokeRole(f.ctx, &pb.AuthUserRevokeRoleRequest{Name: "guest", Role: "guest"}))
	f.awaitCode(webPath, "guest:guest-1", http.StatusForbidden)
}

func TestAnAgentWithoutAUserReportsThatItNeedsOne(t *testing.T) {
	f := newFixture(t)
	f.enableAuth()
	f.start(withService)
	f.awaitProblem("access", "the agent has no user")
	f.start("etcd-listen: 127.0.0.1:0\n") // an agent that only proxies etcd calls needs no user
	f.await("the agent knows of the users", func() bool { return f.agent.callers.Status().UsersOn })
	f.awaitNoProblem("access")
}

func TestAnOutageIsReportedAndLeavesTheAgentReady(t *testing.T) {
	f := newFixture(t)
	f.start(withHTTP + withService)
	f.awaitCode(webPath, "", http.StatusOK)
	f.awaitNoProblem("permissions")
	// until its cache is loaded, the agent forwards lookups
	f.awaitCode("/readyz", "", http.StatusOK)
	f.stopMember()
	f.await("a lookup has noticed the outage", func() bool {
		f.wantCode(webPath, "", http.StatusOK)
		return f.problems("permissions") != ""
	})
	f.awaitProblem("permissions", "cached permissions apply")
	f.awaitProblem("access", "the cluster does not answer")
	f.wantCode("/readyz", "", http.StatusOK)
	f.wantCode(webPath, "", http.StatusOK)

	f.stop()
	f.write("data/permits", "garbage")
	f.start(withHTTP + withService)
	f.awaitProblem("permissions", "HTTP lookups fail")
	f.wantUnready()
}

// issue writes NAME.pem and NAME.key.
func (f *fixture) issue(ca *pki.Authority, name string, r pki.Request) {
	cert, err := ca.Issue(r)
	f.ok(err)
	f.ok(cert.Save(f.path(name+".pem"), f.path(name+".key")))
}

func (f *fixture) newCA() *pki.Authority {
	ca, err := pki.NewAuthority("test", time.Hour)
	f.ok(err)
	f.ok(ca.Save(f.path("ca.pem"), f.path("ca.key")))
	return ca
}

func (f *fixture) reissue(ca *pki.Authority, name string, r pki.Request) {
	f.ok(errors.Join(os.Remove(f.path(name+".pem")), os.Remove(f.path(name+".key"))))
	f.issue(ca, name, r)
}

func TestAReloadAppliesAReplacedClientCertificate(t *testing.T) {
	f := newHostFixture(t)
	ca := f.newCA()
	f.issue(ca, "member", pki.Request{CommonName: "member", Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	f.issue(ca, "agent", pki.Request{CommonName: "nobody", Valid: time.Hour})
	cfg := server.Default()
	cfg.TLS = pki.Config{Cert: f.path("member.pem"), Key: f.path("member.key"), CA: f.path("ca.pem"), ClientAuth: true}
	f.startMember(cfg, "https", sdk.Config{TLSFrom: sdk.TLSFiles(f.path("ca.pem"), f.path("member.pem"), f.path("member.key"))})
	f.enableAuth()
	f.start("cacert: $DIR/ca.pem\ncert: $DIR/agent.pem\nkey: $DIR/agent.key\n" + withHTTP)
	if _, err := f.agent.client.Get(f.ctx, "/muster/x"); !errors.Is(err, sdk.ErrPermissionDenied) {
		t.Fatalf("a read with the first certificate returned %v", err)
	}
	for _, user := range []string{"host", "nobody", "host"} {
		f.reissue(ca, "agent", pki.Request{CommonName: user, Valid: time.Hour})
		f.done(f.command("reload"))
		if _, err := f.agent.client.Get(f.ctx, "/muster/x"); (err == nil) != (user == "host") {
			t.Fatalf("a read with the certificate of %s returned %v", user, err)
		}
	}
	f.awaitReady()
	// The agent's client certificate must not authenticate the agent's callers.
	f.wantCode(webPath, "", http.StatusUnauthorized)

	f.write("agent.key", "garbage")
	f.wantFailure("agent.key", "reload")
	f.awaitProblem("access", "the previous files stay in use")
	f.reissue(ca, "agent", pki.Request{CommonName: "host", Valid: time.Nanosecond})
	f.awaitProblem("access", "expired at")
	f.wantFailure("expired at", "reload")
	f.done(f.agent.client.Get(f.ctx, "/muster/x")) // the working connection was kept
}

func TestTheEtcdEndpointsCertificateIsChecked(t *testing.T) {
	f := newFixture(t)
	ca := f.newCA()
	f.issue(ca, "etcd", pki.Request{CommonName: "etcd", Hosts: []string{"127.0.0.1"}, Valid: time.Hour})
	f.start("etcd-listen: 127.0.0.1:0\netcd-cert-file: $DIR/etcd.pem\netcd-key-file: $DIR/etcd.key\n" + withHTTP)
	f.awaitReady()
	f.done(f.command("reload"))
	f.write("etcd.key", "garbage")
	f.wantFailure("the etcd endpoint's TLS files", "reload")
	f.awaitProblem("etcd", "the previous files stay in use")
	f.wantCode("/readyz", "", http.StatusOK)
	f.reissue(ca, "etcd", pki.Request{CommonName: "etcd", Hosts: []string{"127.0.0.1"}, Valid: time.Nanosecond})
	f.awaitProblem("etcd", "expired at")
	f.wantUnready()
}
