package agent

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/internal/registry"
)

const withBothAPIs = asHostUser + withHTTP + "consul-listen: 127.0.0.1:0\nnode-addr: 127.0.0.1\n"

// newTenants returns a fixture in which ann may use the service pay, and bob the service blog.
func newTenants(t *testing.T) *fixture {
	f := newFixture(t)
	f.enableAuth()
	for user, service := range map[string]string{"ann": "pay", "bob": "blog"} {
		f.done(f.auth.UserAdd(f.ctx, &pb.AuthUserAddRequest{Name: user, Password: user + "-1"}))
		f.done(f.auth.RoleAdd(f.ctx, &pb.AuthRoleAddRequest{Name: user}))
		f.done(f.auth.UserGrantRole(f.ctx, &pb.AuthUserGrantRoleRequest{User: user, Role: user}))
		f.grantService(user, authpb.Permission_READWRITE, service)
	}
	return f
}

func (f *fixture) grantService(role string, kind authpb.Permission_Type, service string) {
	ref := registry.Ref{NS: registry.DefaultNamespace, Svc: service}
	f.grant(role, kind, ref.InstanceKey())
	f.grant(role, kind, ref.HealthKey())
}

func (f *fixture) newToken(user string) string {
	login, err := f.auth.Authenticate(f.ctx, &pb.AuthenticateRequest{Name: user, Password: user + "-1"})
	f.ok(err)
	return login.Token
}

// call sends a request, given as "METHOD PATH [BODY]", to the address of --consul-listen or
// --http-listen. It fails the test unless the response has the wanted status.
func (f *fixture) call(port, credentials, line string, want int) string {
	f.Helper()
	parts := strings.SplitN(line, " ", 3)
	q, err := http.NewRequestWithContext(f.ctx, parts[0], "http://"+f.address(port+"-listen")+parts[1], strings.NewReader(strings.Join(parts[2:], "")))
	f.ok(err)
	if name, password, basic := strings.Cut(credentials, ":"); basic {
		q.SetBasicAuth(name, password)
	} else {
		q.Header.Set("Authorization", credentials)
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	f.ok(err)
	if r.StatusCode != want {
		f.Errorf("%s as %.20q: got %d %s; want %d", line, credentials, r.StatusCode, body, want)
	}
	return string(body)
}

// awaitCheck waits until the status and output of a check, named as in `muster agent checks`,
// contain text.
func (f *fixture) awaitCheck(check, text string) {
	f.Helper()
	f.await(check+" shows "+text, func() bool {
		for key, s := range f.agent.registrar.Checks() {
			if key.String() == check && strings.Contains(strings.ToLower(s.Status.String())+": "+s.Output, text) {
				return true
			}
		}
		return false
	})
}

func TestWrongCredentialsAreRefusedOnEveryPort(t *testing.T) {
	f := newTenants(t)
	f.done(f.auth.UserAdd(f.ctx, &pb.AuthUserAddRequest{Name: "cert", Options: &authpb.UserAddOptions{NoPassword: true}}))
	revoked := f.newToken("bob")
	f.setPassword("bob", "bob-2")
	f.start(withBothAPIs)
	f.awaitReady()
	for _, wrong := range []string{"ann:old", "unknown:x", "cert:x", "ann:\xff", revoked, strings.Repeat("t", authcache.MaxCredentials+1)} {
		for _, line := range []string{
			"GET /v1/services/pay", "GET /v1/agent/services", `PUT /v1/agent/services/pay {"ports": {"http": 80}}`,
			"DELETE /v1/agent/services/none", "PUT /v1/agent/services/none/checks/ttl",
			"POST /v1/locks/l?ttl=60", "POST /v1/locks/l/renew?lease=1", "GET /v1/queues/q", "POST /v1/queues/q/items x", "POST /v1/queues/q/claim",
			"POST /v1/topics/t x", "GET /v1/topics/t?from=oldest",
			"GET /v1/topics/t?cursor=c", "PUT /v1/topics/t/cursors/c?id=1-1",
		} {
			f.call("http", wrong, line, http.StatusUnauthorized)
		}
		for _, line := range []string{
			"GET /v1/health/service/pay", "GET /v1/kv/a", "PUT /v1/kv/a x", "GET /v1/agent/checks", `PUT /v1/agent/service/register {"Name": "pay"}`,
			"GET /v1/agent/service/pay", "GET /v1/agent/health/service/id/pay", "GET /v1/agent/health/service/name/pay",
			"PUT /v1/agent/service/deregister/none", "PUT /v1/agent/check/pass/none",
		} {
			f.call("consul", wrong, line, http.StatusForbidden)
		}
	}
	f.call("http", "ann:ann-1", "DELETE /v1/agent/services/none", http.StatusNotFound)
	// the agent must now accept this password, although it has cached a rejection
	f.setPassword("ann", "old")
	f.call("http", "ann:old", "DELETE /v1/agent/services/none", http.StatusNotFound)
}

func TestFreshTokensAndMadeUpNamesDisplaceNoOtherUser(t *testing.T) {
	f := newTenants(t)
	f.start(withBothAPIs + asDefaultUser + "services: [{name: pay, ports: {http: 80}}]\n")
	others := []string{"", "ann:ann-1", f.newToken("ann")}
	for _, credentials := range others {
		f.awaitCode("/v1/services/pay", credentials, http.StatusOK)
	}
	c := f.agent.callers
	ann := authcache.CallerOf(c.WithToken(f.ctx, "ann:ann-1"))
	for i := range 300 {
		f.wantCode("/v1/services/pay", f.newToken("bob"), http.StatusForbidden)
		c.WithToken(f.ctx, fmt.Sprintf("made-up-%d:x", i))
	}
	if authcache.CallerOf(c.WithToken(f.ctx, "ann:ann-1")) != ann {
		t.Error("ann's login was forgotten")
	}
	f.stopMember()
	f.await("the outage is noticed", func() bool { f.get("/v1/services/pay", ""); return c.Status().ConfirmErr != nil })
	for _, credentials := range others {
		f.wantCode("/v1/services/pay", credentials, http.StatusOK)
	}
}

func TestAnAliasCheckSeesOnlyWhatItsRegistrantMayRead(t *testing.T) {
	f := newTenants(t)
	settings := withBothAPIs + "services: [{name: pay}]\n"
	f.start(settings)
	f.awaitReady()
	f.call("consul", f.newToken("bob"), `PUT /v1/agent/service/register {"Name": "blog", "Checks": [{"AliasService": "pay"}, {"AliasService": "none"}]}`, http.StatusOK)
	f.call("http", f.newToken("bob"), `PUT /v1/agent/services/b2 {"name": "blog", "checks": [{"alias": "pay"}]}`, http.StatusOK)
	both := func(text string) {
		t.Helper()
		f.awaitCheck("default/blog/h1-blog/1", text)
		f.awaitCheck("default/blog/h1-b2/alias", text)
	}
	const denied = "critical: the user who registered this check has no read permission for"
	both(denied)
	f.awaitCheck("default/blog/h1-blog/2", denied)

	f.start(settings) // the restart drops bob's tokens
	f.grantService("bob", authpb.Permission_READ, "pay")
	both("passing: pay is PASSING")
	f.done(f.auth.UserRevokeRole(f.ctx, &pb.AuthUserRevokeRoleRequest{Name: "bob", Role: "bob"}))
	both(denied)
}

func TestUsersCannotTakeEachOthersIDs(t *testing.T) {
	f := newTenants(t)
	f.ok(os.Mkdir(f.path("conf.d"), 0o700))
	f.write("conf.d/pay.json", `{"service": {"name": "pay", "id": "from-file", "check": {"id": "beat", "ttl": "1h"}}}`)
	f.start(withBothAPIs + "services-dir: $DIR/conf.d\n")
	ann, bob, wide := f.newToken("ann"), f.newToken("bob"), f.newToken("host")
	f.awaitCheck("default/pay/h1-from-file/beat", "critical")
	f.call("consul", bob, `PUT /v1/agent/service/register {"Name": "blog", "Checks": [{"CheckID": "beat", "TTL": "1h"}, {"CheckID": "service:pay", "TTL": "1h"}]}`, http.StatusOK)
	f.call("consul", ann, `PUT /v1/agent/service/register {"Name": "pay", "Check": {"TTL": "1h"}}`, http.StatusOK)
	for _, step := range []struct{ credentials, id, check, note string }{
		{ann, "beat", "default/pay/h1-from-file/beat", "one"},
		{wide, "beat", "default/pay/h1-from-file/beat", "two"},
		{bob, "beat", "default/blog/h1-blog/beat", "three"},
		{ann, "service:pay", "default/pay/h1-pay/service", "four"},
	} {
		f.call("consul", step.credentials, "PUT /v1/agent/check/fail/"+step.id+"?note="+step.note, http.StatusOK)
		f.awaitCheck(step.check, step.note)
	}
	for _, id := range []string{"pay", "from-file"} {
		f.call("http", bob, `PUT /v1/agent/services/`+id+` {"name": "blog"}`, http.StatusForbidden)
		f.call("http", bob, "PUT /v1/agent/services/"+id+"/checks/beat", http.StatusForbidden)
		f.call("consul", bob, `PUT /v1/agent/service/register {"Name": "blog", "ID": "`+id+`"}`, http.StatusForbidden)
		f.call("consul", bob, "PUT /v1/agent/service/deregister/"+id, http.StatusForbidden)
		f.call("consul", bob, "PUT /v1/agent/service/maintenance/"+id+"?enable=true", http.StatusForbidden)
	}
	if seen := f.call("consul", bob, "GET /v1/agent/checks", http.StatusOK); strings.Contains(seen, `"ServiceName":"pay"`) {
		t.Errorf("bob sees ann's checks: %s", seen)
	}
	if seen := f.call("consul", wide, "GET /v1/agent/checks", http.StatusOK); strings.Count(seen, `"CheckID"`) != 4 {
		t.Errorf("a check hides another: %s", seen)
	}
	// Ann's later registration has the ID of one of Bob's checks. It must not block changes to
	// Bob's service.
	f.call("consul", bob, "PUT /v1/agent/service/maintenance/blog?enable=true", http.StatusOK)
}

func TestAnAliasCheckKeepsItsUserWhenAnotherChangesTheService(t *testing.T) {
	f := newTenants(t)
	settings := withBothAPIs + "services: [{name: pay}]\n"
	f.start(settings)
	f.awaitReady()
	bob, root := f.newToken("bob"), f.newToken("root")
	f.call("consul", bob, `PUT /v1/agent/service/register {"Name": "blog", "Check": {"CheckID": "first", "AliasService": "pay"}}`, http.StatusOK)
	for _, line := range []string{
		`check/register {"Name": "roots", "ServiceID": "blog", "AliasService": "pay"}`,
		`check/register {"Name": "ops", "ServiceID": "blog", "TTL": "1h"}`,
		"check/deregister/ops", "service/maintenance/blog?enable=false&reason=none",
	} {
		f.call("consul", root, "PUT /v1/agent/"+line, http.StatusOK)
		for _, s := range f.agent.registrar.Services() {
			if s.Instance.Svc == "blog" && s.Registrant != "bob" {
				t.Errorf("after %s, the registrant is %q", line, s.Registrant)
			}
		}
	}
	// Registering again without checks keeps the existing checks.
	f.call("consul", root, `PUT /v1/agent/service/register {"Name": "blog"}`, http.StatusOK)
	f.call("consul", bob, `PUT /v1/agent/check/register {"Name": "second", "ServiceID": "blog", "AliasService": "pay"}`, http.StatusOK)
	f.start(settings) // restart, so that all checks run again
	f.awaitCheck("default/blog/h1-blog/roots", "passing: pay is PASSING")
	for _, id := range []string{"first", "second"} {
		f.awaitCheck("default/blog/h1-blog/"+id, "critical: the user who registered this check has no read permission for")
	}
}
