package agent

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/encoding/protojson"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A localCall is an HTTP request to one of an agent's ports.
type localCall struct{ method, url, body string }

// try sends the call with the given headers, as pairs of name and value. It reports whether the
// call succeeded, and returns the response's status and body.
func (c localCall) try(t *testing.T, headers ...string) (bool, string) {
	t.Helper()
	q := harness.Must[*http.Request](t)(http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout), c.method,
		"http://"+c.url, strings.NewReader(c.body)))
	for i := 0; i < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
	}
	q.Close, q.Host = true, q.Header.Get("Host")
	r := harness.Must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	return r.StatusCode < 300, r.Status + " " + string(harness.Must[[]byte](t)(io.ReadAll(r.Body)))
}

func requireCalls(t *testing.T, when string, allowed bool, calls []localCall, headers ...string) {
	t.Helper()
	for _, c := range calls {
		if ok, answer := c.try(t, headers...); ok != allowed {
			t.Errorf("%s: %s %s: got %s, want allowed = %t", when, c.method, c.url, answer, allowed)
		}
	}
}

func awaitCalls(t *testing.T, allowed bool, calls []localCall) {
	t.Helper()
	for _, c := range calls {
		harness.Eventually(t, "the new decision about "+c.url, func() bool {
			ok, _ := c.try(t)
			return ok == allowed
		})
	}
}

// requirePresence checks that a local program's instance becomes suspect when it closes its request
// on conn. That leads to the same listener as addr.
func requirePresence(t *testing.T, addr string, conn net.Conn) {
	defer conn.Close()
	instance := addr + "/v1/services/web/instances/held"
	_, grant := localCall{"PUT", instance, `{"endpoints": [{"addr": "10.0.0.9", "port": 80}], "ttl": 600}`}.try(t)
	_, lease, _ := strings.Cut(grant, `"lease":"`)
	lease, _, _ = strings.Cut(lease, `"`)

	var port int
	if own, ok := conn.LocalAddr().(*net.TCPAddr); ok {
		port = own.Port
	}
	fmt.Fprintf(conn, "GET /v1/leases/%s/presence?port=%d HTTP/1.1\r\nHost: localhost\r\n\r\n", lease, port)
	r := harness.Must[*http.Response](t)(http.ReadResponse(bufio.NewReader(conn), nil))
	line, _ := bufio.NewReader(r.Body).ReadString('\n')
	if r.StatusCode != http.StatusOK {
		t.Fatalf("presence: %s %s", r.Status, line)
	}
	conn.Close()
	harness.Eventually(t, "the instance is suspect", func() bool {
		_, answer := localCall{"GET", instance, ""}.try(t)
		return strings.Contains(answer, "SUSPECT")
	})
	requireCalls(t, "revoking", true, []localCall{{"DELETE", addr + "/v1/leases/" + lease, ""}})
}

// cachedReads returns, for each port, a read that the agent can serve during an outage.
func cachedReads(h harness.EnrolledHost) []localCall {
	return []localCall{
		{"GET", h.HTTP + "/v1/services/web", ""},
		{"GET", h.Consul + "/v1/health/service/web?stale", ""},
		{
			"POST", h.Etcd + "/v3/kv/range",
			protojson.Format(&pb.RangeRequest{Key: []byte("shop/k"), Serializable: true}),
		},
	}
}

// writes returns, for each port, a write of a key under name + "/".
func writes(h harness.EnrolledHost, name string) []localCall {
	return []localCall{
		{"POST", h.HTTP + "/v1/queues/" + name + "%2Fjobs/items", "job"},
		{"PUT", h.Consul + "/v1/kv/" + name + "/k", "v"},
		{"POST", h.Etcd + "/v3/kv/put", protojson.Format(&pb.PutRequest{Key: []byte(name + "/k")})},
	}
}

// secretReads returns reads of a key that only the agent itself may read.
func secretReads(h harness.EnrolledHost) []localCall {
	return []localCall{
		{"GET", h.HTTP + "/v1/queues/conf", ""},
		{"GET", h.Consul + "/v1/kv/conf/secret", ""},
		{
			"POST", h.Etcd + "/v3/kv/range",
			protojson.Format(&pb.RangeRequest{Key: []byte("conf/secret"), Serializable: true}),
		},
	}
}

func TestLocalProgramsHaveTheLocalRolesAndNoMore(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	granted := append(cachedReads(h), writes(h, "shop")...)
	requireCalls(t, "by default", false, granted)
	c.Run(t, "host-group grant shop --local-role shop")
	awaitCalls(t, true, granted)
	harness.WantText(t, c.Ctl(t, "explain", "key", "shop/k"), "by local:h1@")
	requireCalls(t, "outside the role", false, writes(h, "other"))
	requireCalls(t, "with the agent's role", false, secretReads(h))

	// A service needs both the role and the group.
	for service, allowed := range map[string]bool{"web": true, "pay": false, "db": false} {
		requireCalls(t, "registering "+service, allowed, []localCall{
			{"PUT", h.HTTP + "/v1/agent/services/a-" + service, `{"name": "` + service + `", "ports": {"http": 80}}`},
			{
				"PUT", h.HTTP + "/v1/services/" + service + "/instances/b",
				`{"node": "h1", "endpoints": [{"addr": "10.0.0.7", "port": 80}]}`,
			},
			{
				"PUT", h.Consul + "/v1/agent/service/register",
				`{"ID": "c-` + service + `", "Name": "` + service + `", "Port": 80}`,
			},
		})
	}
	requirePresence(t, h.HTTP, harness.Must[net.Conn](t)(net.Dial("tcp", h.HTTP)))
	requireCalls(t, "for another host", false, []localCall{
		{
			"PUT", h.HTTP + "/v1/services/web/instances/d",
			`{"node": "h2", "endpoints": [{"addr": "10.0.0.8", "port": 80}]}`,
		},
		{
			"PUT", h.Consul + "/v1/catalog/register",
			`{"Node": "rds", "Address": "10.0.9.1", "Service": {"Service": "web", "Port": 80}}`,
		},
	})

	for _, headers := range [][]string{
		{"Authorization", "Basic Ym9iOndyb25n"},
		{"Authorization", "Basic ?"},
		{"Authorization", "Bearer wrong"},
		{"Authorization", "Bearer local.X", "Muster-Local", "local.X", "Grpc-Metadata-Muster-Local", "local.X"},
		{"Origin", "https://example.com"},
		{"Sec-Fetch-Site", "cross-site"},
		{"Host", "example.com"},
		{"X-Forwarded-For", "10.0.0.9"},
	} {
		requireCalls(t, strings.Join(headers, " "), false, granted, headers...)
	}
	requireCalls(t, "with a wrong Consul token", false, writes(h, "shop")[1:2], "X-Consul-Token", "wrong")
	requireCalls(t, "with a wrong etcd token", false, writes(h, "shop")[2:], "Grpc-Metadata-Token", "wrong")
	proxy := httptest.NewServer(httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: h.HTTP}))
	defer proxy.Close()
	requireCalls(t, "through a proxy", false, []localCall{{"GET", proxy.Listener.Addr().String() + "/v1/services/web", ""}})

	// Whoever defines a check must not read through it.
	harness.MustRequest(t, "", "PUT", h.HTTP+"/v1/agent/services/probe",
		`{"name": "web", "checks": [{"id": "spy", "http": "http://`+h.Consul+`/v1/kv/shop/k"}]}`)
	harness.Eventually(t, "the check is refused", func() bool {
		return strings.Contains(h.Control(t, "checks"), "403")
	})

	harness.AwaitAddresses(t, h.DNS, "h1-c-web."+harness.WebName, "10.0.0.7")

	// A program can still remove a service that the group has lost.
	c.Run(t, "host-group withdraw shop --services web")
	harness.AwaitAddresses(t, h.DNS, "h1-c-web."+harness.WebName)
	requireCalls(t, "deregistering", true, []localCall{
		{"PUT", h.Consul + "/v1/agent/service/deregister/c-web", ""},
		{"DELETE", h.HTTP + "/v1/agent/services/a-web", ""},
	})

	c.Run(t, "host-group withdraw shop --local-role shop")
	requireCalls(t, "after the withdrawal", false, writes(h, "shop"))
	awaitCalls(t, false, granted)
	c.Run(t, "host-group grant shop --local-role shop")
	awaitCalls(t, true, granted)
	c.Run(t, "node revoke h1")
	requireCalls(t, "after the revocation", false, writes(h, "shop"))
	awaitCalls(t, false, granted)
}

func TestEtcdClientsUseLocalRoles(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	c.Run(t, "host-group grant shop --local-role shop")
	awaitCalls(t, true, writes(h, "shop"))
	cl := harness.Connect(t, h.Etcd)
	events := cl.Watch(harness.WatchContext(t), "shop/w",
		clientv3.WithRev(harness.Get(t, cl, "shop/k").Header.Revision))
	harness.Put(t, cl, "shop/w", "1", clientv3.WithLease(harness.NewSession(t, cl).Lease()))
	<-events
	harness.RequireError(t, "a read with the agent's role", harness.ErrorOf(cl.Get(t.Context(), "conf/secret")),
		rpctypes.ErrPermissionDenied)
	harness.RequireError(t, "an administrator's call", harness.ErrorOf(cl.UserList(t.Context())),
		rpctypes.ErrPermissionDenied)
	forged := metadata.AppendToOutgoingContext(t.Context(), "token", "local.X", "muster-local", "local.X")
	if _, err := pb.NewKVClient(cl.ActiveConnection()).Put(forged, &pb.PutRequest{Key: []byte("shop/k")}); err == nil {
		t.Error("a caller has chosen its own token for local roles")
	}
	harness.NewLaptop(t).Expect(t, 0, "ran", "--endpoints="+h.Etcd, "lock", "shop/lock", "--", "echo", "ran")

	c.Run(t, "host-group withdraw shop --local-role shop")
	if r := <-events; r.Err() == nil {
		t.Errorf("the watch has outlived its permission: %v", r)
	}
}

func TestChangingAGroupFailsNoRequest(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	c.Run(t, "host-group grant shop --local-role shop")
	awaitCalls(t, true, writes(h, "shop"))
	admin := harness.SDKClient(t, harness.ProfileTLS(t, c.Profile("default")), c.Members[0].Client)
	changes := harness.Start(t, program.NewOutput(), "", c.Environ(), "sh", "-ec",
		`for i in $(seq 20); do "$0" ctl host-group grant shop --services "s$i"; done`, harness.Muster)
	for !changes.Ended() && !t.Failed() {
		requireCalls(t, "during a change", true, writes(h, "shop"))
		if _, err := admin.Put(t.Context(), "k", nil); err != nil {
			t.Errorf("a write with a profile: %v", err)
		}
	}
	harness.WantText(t, c.Ctl(t, "host-group", "list"), "s20")
}

func TestLocalRolesDuringAnOutage(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	m := c.Members[0]
	// Each state must outlast the cluster and a restart of the agent.
	for _, verb := range []string{"grant", "withdraw"} {
		c.Run(t, "host-group "+verb+" shop --local-role shop")
		awaitCalls(t, verb == "grant", cachedReads(h))
		m.Stop(t)
		for _, when := range []string{"during an outage", "after a restart during an outage"} {
			requireCalls(t, when, verb == "grant", cachedReads(h))
			requireCalls(t, when, false, cachedReads(h), "X-Forwarded-For", "10.0.0.9")
			requireCalls(t, when, false, secretReads(h)[2:])
			h.Stop(t)
			h.Run(t, nil)
		}
		c.Launch(t, m)
		m.AwaitReady(t)
	}
}

func TestTheDefaultUserPrecedesLocalRoles(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	c.Run(t, "host-group grant shop --local-role shop", "role add other --for app", "user add other:secret",
		"user grant-role other other")
	awaitCalls(t, true, writes(h, "shop"))
	h.Stop(t)
	h.Run(t, nil, "--default-user=other", "--default-password-file", harness.WriteFile(t, "password", "secret"))
	awaitCalls(t, true, writes(h, "other")[:2]) // the etcd port has no default user
	requireCalls(t, "with a default user", false, writes(h, "shop")[:2])
}

func TestLocalRolesKeepTheHostsConfinement(t *testing.T) {
	slot.Parallel(t)
	x := startHostMatrix(t)
	x.Run(t, "host-group add all --services web --role all --local-role all", "host-group join all web")
	h := harness.EnrolledHost{AgentHost: x.host.AgentHost}
	awaitCalls(t, true, writes(h, "app"))
	x.requireConfined(t, h)
}

// requireConfined checks that callers of h's addresses cannot change another host.
func (x *hostMatrix) requireConfined(t *testing.T, h harness.EnrolledHost) {
	conn := harness.Connect(t, h.Etcd).ActiveConnection()
	harness.RequireDenied(t, conn, "etcdserverpb.Lease/LeaseRevoke", &pb.LeaseRevokeRequest{ID: x.ownLease})
	x.ownLease = harness.Must[*pb.LeaseGrantResponse](t)(pb.NewLeaseClient(conn).LeaseGrant(t.Context(),
		&pb.LeaseGrantRequest{TTL: 3600})).ID
	// Deleting a key that is missing would need only the role.
	harness.Must[*pb.PutResponse](t)(pb.NewKVClient(x.admin).Put(t.Context(),
		&pb.PutRequest{Key: []byte("/muster/v1/inst/default/db/web-db"), Value: []byte(`{"node":"web-1"}`)}))
	calls, before := x.forbiddenCalls(t), x.protected(t)
	for _, call := range calls {
		harness.RequireDenied(t, conn, call.method, call.request)
	}
	harness.RequireDenied(t, conn, "etcdserverpb.Maintenance/Snapshot", &pb.SnapshotRequest{})
	x.checkGateway(t, h.Etcd, calls)
	x.tryRoutes(t, h.HTTP, harness.ServedRoutes(t, x.member, harness.HTTPUser{URL: "http://" + x.proxyAs(t, x.host)}))
	if h.Consul != "" {
		x.tryRoutes(t, h.Consul, harness.LoggedRoutes(t, h.Process, "mounted Consul routes"))
	}
	if after := x.protected(t); after != before {
		t.Errorf("before:\n%safter:\n%s", before, after)
	}
}

func TestAnEnrolledProgramAtAnAgentIsToldWhy(t *testing.T) {
	slot.Parallel(t)
	c, h := harness.StartShop(t)
	requireCtlRefuses(t, c, "--endpoints="+h.Etcd+" get shop/k", "an agent cannot pass a certificate on")
}
