package agent

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/protocol/musterpb"
	"github.com/musterhq/muster/internal/protocol/presence"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/recipes/rpc/v3electionpb"
	"github.com/musterhq/muster/recipes/rpc/v3lockpb"
)

// The host "web" tries to change what belongs to the host "web-1", whose name and instance IDs
// begin like its own.
const (
	othersService  = "/muster/v1/inst/default/web"
	othersInstance = othersService + "/web-1-web"
	othersHealth   = "/muster/v1/health/default/web/web-1-web"
	ownInstance    = othersService + "/web-web"
)

// A hostMatrix is a cluster with one running agent, "web", whose role grants every key. The other
// hosts have registered and were then killed, so their keys and leases stay as they are.
type hostMatrix struct {
	*harness.ManagedCluster
	member      *harness.Member
	host        *harness.ConfinedHost
	admin, self harness.CertUser
	others      map[string]*harness.ConfinedHost
	// The leases of "web", of "web-1", and of a host without services.
	ownLease, othersLease, emptyLease int64
}

func startHostMatrix(t *testing.T) *hostMatrix {
	c := harness.StartManaged(t, 1, "--log-level=debug", "--enable-v2")
	x := &hostMatrix{ManagedCluster: c, member: c.Members[0], others: map[string]*harness.ConfinedHost{}}
	x.admin = harness.DialWithCert(t, x.member, harness.ProfileTLS(t, c.Profile("default")))
	grantAll(t, c)
	const web = "{name: web, ports: {main: 80}, checks: [{ttl: 1h, initial: passing}]}"
	token := c.TokenFile(t, "--for=agent", "--services=web", "--uses=4")
	for node, services := range map[string]string{"web-1": web, "a--b": web, "root": web, x.member.Name: ""} {
		x.others[node] = harness.NewConfinedHost(t, node, services)
		x.others[node].Launch(t, "--enroll-file", token)
	}
	for node, h := range x.others {
		x.admin.Await(t, hostrecord.AddressKey(node))
		if node != x.member.Name {
			harness.AwaitAddresses(t, h.DNS, node+"-web.web.default.svc.muster.internal", "127.0.0.1")
		}
		h.Kill()
	}
	x.othersLease, x.emptyLease = x.admin.HostRecord(t, "web-1").Lease, x.admin.HostRecord(t, x.member.Name).Lease
	x.host = harness.NewConfinedHost(t, "web",
		web+", {name: web, id: web-1-web, ports: {main: 81}}, {name: db, ports: {main: 5432}}")
	x.host.Launch(t, "--enroll-file", c.TokenFile(t, "--for=agent", "--services=web", "--role=all"))
	x.ownLease = x.admin.Await(t, ownInstance).Lease
	x.self = harness.DialWithCert(t, x.member, x.host.Identity(t))
	return x
}

// protected describes everything that the host must not be able to change.
func (x *hostMatrix) protected(t *testing.T) string {
	ctx := harness.Within(t, harness.WaitTimeout)
	own := []string{ownInstance, "/muster/v1/health/default/web/web-web", hostrecord.HostKey("web"), hostrecord.AddressKey("web")}
	var text strings.Builder
	for _, prefix := range []string{"/muster/v1", "/muster/hosts", "/muster/vanished"} {
		r := harness.Must[*pb.RangeResponse](t)(pb.NewKVClient(x.admin).Range(ctx,
			&pb.RangeRequest{Key: []byte(prefix + "/"), RangeEnd: []byte(prefix + "0")}))
		for _, kv := range slices.DeleteFunc(r.Kvs, func(kv *mvccpb.KeyValue) bool { return slices.Contains(own, string(kv.Key)) }) {
			fmt.Fprintf(&text, "%s at %d\n", kv.Key, kv.ModRevision)
		}
	}
	for _, id := range []int64{x.othersLease, x.emptyLease} {
		r := harness.Must[*pb.LeaseTimeToLiveResponse](t)(pb.NewLeaseClient(x.admin).LeaseTimeToLive(ctx,
			&pb.LeaseTimeToLiveRequest{ID: id, Keys: true}))
		fmt.Fprintf(&text, "lease %x: %d s, %q\n", id, r.GrantedTTL, r.Keys)
	}
	users := harness.Must[*pb.AuthStatusResponse](t)(pb.NewAuthClient(x.admin).AuthStatus(ctx, &pb.AuthStatusRequest{}))
	members := harness.Must[*pb.MemberListResponse](t)(pb.NewClusterClient(x.admin).MemberList(ctx,
		&pb.MemberListRequest{}))
	alarms := harness.Must[*pb.AlarmResponse](t)(pb.NewMaintenanceClient(x.admin).Alarm(ctx, &pb.AlarmRequest{}))
	fmt.Fprintln(&text, users.Enabled, users.AuthRevision, members.Members, alarms.Alarms)
	return text.String()
}

// A forbiddenCall is a request that the host must not be allowed to make.
type forbiddenCall struct {
	method, path string // path is the route of the JSON gateway
	request      proto.Message
}

func (x *hostMatrix) forbiddenCalls(t *testing.T) (calls []forbiddenCall) {
	add := func(method, path string, request proto.Message) {
		calls = append(calls, forbiddenCall{method, "/v3/" + path, request})
	}
	addOp := func(op *pb.RequestOp) {
		nested := &pb.TxnRequest{Compare: []*pb.Compare{{Key: []byte(othersInstance), Target: pb.Compare_MOD}}, Failure: []*pb.RequestOp{op}}
		add("etcdserverpb.KV/Txn", "kv/txn", &pb.TxnRequest{Success: []*pb.RequestOp{{Request: &pb.RequestOp_RequestTxn{RequestTxn: nested}}}})
	}
	put := func(r *pb.PutRequest) {
		add("etcdserverpb.KV/Put", "kv/put", r)
		addOp(&pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}})
	}
	remove := func(key, end string) {
		r := &pb.DeleteRangeRequest{Key: []byte(key), RangeEnd: []byte(end)}
		add("etcdserverpb.KV/DeleteRange", "kv/deleterange", r)
		addOp(&pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}})
	}
	record := []byte(`{"node":"web"}`)
	for _, key := range []string{
		othersInstance, othersHealth, "/muster/v1/held/default/web/web-1-web/1", hostrecord.HostKey("web-1"), hostrecord.AddressKey("web-1"),
		"/muster/v1/ovr/default/web/web-1-web", "/muster/v1/ovr-node/web-1", "/muster/v1/svc/default/web", "/muster/v1/inst/default/db/web-db",
		fmt.Sprintf("/muster/v1/suspect/%016x", x.othersLease), hostrecord.VanishedKey("default", "web"), "/muster/far/us/v1/inst/default/web/x",
	} {
		put(&pb.PutRequest{Key: []byte(key), Value: record, Lease: x.ownLease})
		remove(key, "")
	}
	put(&pb.PutRequest{Key: []byte(othersInstance), IgnoreValue: true, Lease: x.ownLease})
	put(&pb.PutRequest{Key: []byte(othersHealth), IgnoreLease: true})
	for _, value := range []string{`{"node":"web-1"}`, `{"node":"web","node":"web-1"}`, `{"node":"web","Node":"web-1"}`, `{"node":"web","owner":"web-1"}`, `{}`} {
		put(&pb.PutRequest{Key: []byte(ownInstance), Value: []byte(value), Lease: x.ownLease})
	}
	remove(othersService+"/web-", othersService+"/web.")
	remove("\x00", "\x00")

	for _, id := range []int64{x.othersLease, x.emptyLease} {
		put(&pb.PutRequest{Key: []byte(ownInstance), Value: record, Lease: id})
		put(&pb.PutRequest{Key: []byte("/app/k"), Lease: id})
		add("etcdserverpb.Lease/LeaseGrant", "lease/grant", &pb.LeaseGrantRequest{ID: id ^ 1, TTL: 60})
		add("etcdserverpb.Lease/LeaseRevoke", "lease/revoke", &pb.LeaseRevokeRequest{ID: id})
		add("etcdserverpb.Lease/LeaseKeepAlive", "lease/keepalive", &pb.LeaseKeepAliveRequest{ID: id})
		add("v3lockpb.Lock/Lock", "lock/lock", &v3lockpb.LockRequest{Name: []byte("/app/lock"), Lease: id})
		add("v3electionpb.Election/Campaign", "election/campaign", &v3electionpb.CampaignRequest{Name: []byte("/app/election"), Lease: id})
	}
	leader := &v3electionpb.LeaderKey{
		Name: []byte(othersService), Key: []byte(othersInstance),
		Rev: x.admin.Get(t, othersInstance).CreateRevision, Lease: x.ownLease,
	}
	add("v3lockpb.Lock/Lock", "lock/lock", &v3lockpb.LockRequest{Name: leader.Name, Lease: x.ownLease})
	add("v3lockpb.Lock/Unlock", "lock/unlock", &v3lockpb.UnlockRequest{Key: leader.Key})
	add("v3electionpb.Election/Proclaim", "election/proclaim", &v3electionpb.ProclaimRequest{Leader: leader, Value: record})
	add("v3electionpb.Election/Resign", "election/resign", &v3electionpb.ResignRequest{Leader: leader})
	add("etcdserverpb.Maintenance/Alarm", "maintenance/alarm", &pb.AlarmRequest{Action: pb.AlarmRequest_ACTIVATE, Alarm: pb.AlarmType_NOSPACE})
	add("etcdserverpb.Auth/UserGet", "auth/user/get", &pb.AuthUserGetRequest{Name: "root"})
	add("etcdserverpb.Auth/UserAdd", "auth/user/add", &pb.AuthUserAddRequest{Name: "new", Password: "secret"})
	add("etcdserverpb.Cluster/MemberAdd", "cluster/member/add",
		&pb.MemberAddRequest{PeerURLs: []string{"https://" + harness.FreePort(t)}, IsLearner: true})
	return calls
}

// harmlessMethods lists the methods that need no forbiddenCall. They only read, except for Dispatch,
// whose writes are transactions of the caller.
var harmlessMethods = strings.Fields(`Range RangeStream Watch LeaseTimeToLive LeaseLeases MemberList Status RoleGet
	QuotaList Leader Observe Dispatch Follow IdentityRights`)

func TestNoAPILetsAHostChangeAnother(t *testing.T) {
	slot.Parallel(t)
	x := startHostMatrix(t)
	calls, before := x.forbiddenCalls(t), x.protected(t)
	overHTTP := x.proxyAs(t, x.host)
	for name, check := range map[string]func(*testing.T){
		"gRPC":          func(t *testing.T) { x.checkGRPC(t, calls) },
		"gateway":       func(t *testing.T) { x.checkGateway(t, overHTTP, calls) },
		"v2":            func(t *testing.T) { x.checkV2(t, overHTTP) },
		"HTTP":          func(t *testing.T) { x.checkHTTP(t, overHTTP) },
		"local callers": func(t *testing.T) { x.checkLocalCallers(t, overHTTP, calls) },
		"peer port":     x.checkPeerPort,
		"names":         x.checkNames,
		"own services":  x.checkOwnServices,
	} {
		t.Run(name, func(t *testing.T) {
			check(t)
			if after := x.protected(t); after != before {
				t.Fatalf("before:\n%safter:\n%s", before, after)
			}
		})
	}
}

func requireNoAdminCalls(t *testing.T, user harness.CertUser) {
	t.Helper()
	for _, m := range access.Methods() {
		if harness.IsPrivileged(m) {
			harness.RequireDenied(t, user, m.Service+"/"+m.Name, new(emptypb.Empty))
		}
	}
}

func (x *hostMatrix) checkGRPC(t *testing.T, calls []forbiddenCall) {
	for method, request := range map[string]proto.Message{
		"etcdserverpb.KV/Put":               &pb.PutRequest{Key: []byte("/app/k"), Lease: x.ownLease},
		"etcdserverpb.Lease/LeaseKeepAlive": &pb.LeaseKeepAliveRequest{ID: x.ownLease},
		"v3lockpb.Lock/Lock":                &v3lockpb.LockRequest{Name: []byte("/app/own"), Lease: x.ownLease},
		"musterpb.Presence/Hold":            presence.Hello{Lease: x.ownLease}.Message(),
		"musterpb.Registry/Follow":          harness.FollowRequest("default", "web"),
	} {
		if err := harness.FirstReply(harness.Within(t, harness.WaitTimeout), x.self, method, request); err != nil {
			t.Errorf("%s within the host's role: %v", method, err)
		}
	}
	// These methods are served only over gRPC.
	const appendMethod, resolveMethod = "musterpb.Sequence/Append", "musterpb.Sequence/Resolve"
	others, values := []byte(othersService+"/web-1-"), [][]byte{[]byte(`{"node":"web"}`)}
	// A request without a valid position would have no effect, and so need no permission to write.
	since := &musterpb.SequencePosition{Revision: x.admin.Get(t, othersInstance).ModRevision}
	leased := &musterpb.AppendRequest{Prefix: []byte("/app/s/"), Values: values, Lease: x.othersLease, Since: since}
	lost := &musterpb.ResolveRequest{Prefix: others, Since: since, Count: 1, Digest: make([]byte, 32)}
	calls = append(slices.Clip(calls), []forbiddenCall{
		{method: "musterpb.Presence/Hold", request: presence.Hello{Lease: x.othersLease}.Message()},
		{method: appendMethod, request: &musterpb.AppendRequest{Prefix: others, Values: values, Since: since}},
		{method: appendMethod, request: leased},
		{method: resolveMethod, request: lost},
	}...)
	for _, call := range calls {
		harness.RequireDenied(t, x.self, call.method, call.request)
	}
	requireNoAdminCalls(t, x.self)
	for _, m := range access.Methods() {
		tried := slices.ContainsFunc(calls, func(c forbiddenCall) bool { return c.method == m.Service+"/"+m.Name })
		if !tried && !harness.IsPrivileged(m) && m.Access != access.Public &&
			!slices.Contains(harmlessMethods, m.Name) {
			t.Errorf("add %s/%s to forbiddenCalls or to harmlessMethods", m.Service, m.Name)
		}
	}
}

// proxyAs returns a plain HTTP address whose requests reach the member with a host's certificate.
func (x *hostMatrix) proxyAs(t *testing.T, h *harness.ConfinedHost) string {
	transport := &http.Transport{TLSClientConfig: h.Identity(t)}
	s := httptest.NewServer(&httputil.ReverseProxy{
		Transport: transport, Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "https", Host: x.member.Client}) },
	})
	t.Cleanup(func() { s.Close(); transport.CloseIdleConnections(); http.DefaultClient.CloseIdleConnections() })
	return s.Listener.Addr().String()
}

func (*hostMatrix) checkGateway(t *testing.T, addr string, calls []forbiddenCall) {
	harness.MustRequest(t, "", "POST", addr+"/v3/kv/put", protojson.Format(&pb.PutRequest{Key: []byte("/app/k")}))
	for _, call := range calls {
		_, answer := harness.RequestAs(t, "", "POST", addr+call.path, protojson.Format(call.request))
		if !strings.Contains(answer, "permission denied") {
			t.Errorf("%s %v: got %s, want a refusal", call.path, call.request, answer)
		}
	}
}

func (*hostMatrix) checkV2(t *testing.T, addr string) {
	harness.MustRequest(t, "", "PUT", addr+"/v2/keys/app/v2?value=x", "")
	record := "?value=" + url.QueryEscape(`{"node":"web"}`)
	for _, route := range []string{
		"PUT " + othersInstance + record, "PUT " + othersHealth + record + "&ttl=60", "PUT " + othersInstance + "?refresh=true&ttl=1&prevExist=true",
		"POST " + othersService + record, "DELETE " + othersInstance, "DELETE " + hostrecord.HostKey("web-1"),
		"DELETE " + othersService + "?recursive=true", "DELETE /muster?recursive=true", "PUT /muster?dir=true&ttl=1&prevExist=true",
	} {
		method, path, _ := strings.Cut(route, " ")
		code, answer := harness.RequestAs(t, "", method, addr+"/v2/keys"+path, "")
		if code != http.StatusUnauthorized && code != http.StatusForbidden {
			t.Errorf("%s: got %d %s, want a refusal", route, code, answer)
		}
	}
}

// tryRoutes aims each route that may write at the other host. Renewals and the registry's routes
// must fail. Other routes may find nothing to do, so the caller judges them by the stored state.
func (x *hostMatrix) tryRoutes(t *testing.T, addr string, routes []string) {
	for _, id := range []int64{x.othersLease, x.emptyLease} {
		lease := strconv.FormatInt(id, 16)
		names := strings.NewReplacer("/services/big", "/services/web", "/instances/big", "/instances/web-1-web", "/nodes/big", "/nodes/web-1",
			"/leases/big", "/leases/"+lease, "/kv/big", "/kv"+othersInstance, "/items/big", "/items/1", "/big", "/"+url.PathEscape(othersService))
		for _, route := range routes {
			method, path, _ := strings.Cut(names.Replace(route), " ")
			if method == "GET" || strings.HasPrefix(path, "/v3") {
				continue
			}
			body, inRegistry := "", strings.HasPrefix(path, "/v1/services/") || strings.HasPrefix(path, "/v1/nodes/") || strings.HasPrefix(path, "/v1/leases/")
			switch {
			case strings.HasSuffix(path, "/health"):
				body = `{"status":"CRITICAL","lease":"` + lease + `"}`
			case strings.HasSuffix(path, "/override"):
				body = `{"state":"drain"}`
			case strings.HasSuffix(path, "/web-1-web"):
				body = `{"node":"web","endpoints":[{"addr":"127.0.0.1","port":1}]}`
			}
			code, answer := harness.RequestAs(t, "", method, addr+path, body)
			if inRegistry && code != http.StatusUnauthorized && code != http.StatusForbidden && code != http.StatusConflict && !strings.HasSuffix(path, "/health") {
				t.Errorf("%s %s: got %d %s, want a refusal", method, path, code, answer)
			}
			if code, _ := harness.RequestAs(t, "", method, addr+path+"?lease="+lease, body); code < 300 &&
				strings.HasSuffix(path, "/renew") {
				t.Errorf("%s %s has renewed the lease %s", method, path, lease)
			}
		}
	}
}

func (x *hostMatrix) checkHTTP(t *testing.T, addr string) {
	harness.MustRequest(t, "", "POST", addr+"/v1/queues/app/items", "item")
	x.tryRoutes(t, addr, harness.ServedRoutes(t, x.member, harness.HTTPUser{URL: "http://" + addr}))
}

// checkLocalCallers checks that the agent does not lend its identity to programs on its host.
func (x *hostMatrix) checkLocalCallers(t *testing.T, member string, calls []forbiddenCall) {
	h := x.host
	x.tryRoutes(t, h.HTTP, harness.ServedRoutes(t, x.member, harness.HTTPUser{URL: "http://" + member}))
	x.tryRoutes(t, h.Consul, harness.LoggedRoutes(t, h.Process, "mounted Consul routes"))
	for _, route := range []string{
		"POST " + h.HTTP + "/v1/locks/local?wait=0", "GET " + h.HTTP + "/v1/services/web",
		"PUT " + h.HTTP + "/v1/nodes/web/override",
		fmt.Sprintf("DELETE %s/v1/leases/%x", h.HTTP, x.ownLease), "PUT " + h.Consul + "/v1/kv/app/k",
		"GET " + h.Consul + "/v1/kv/app/k",
		"PUT " + h.Consul + "/v1/agent/service/register", "POST " + h.Etcd + "/v3/kv/put",
	} {
		method, target, _ := strings.Cut(route, " ")
		body := map[string]string{
			"override": `{"state":"drain"}`, "register": `{"name":"web"}`, "put": protojson.Format(&pb.PutRequest{Key: []byte("/app/k")}),
		}[target[strings.LastIndex(target, "/")+1:]]
		code, answer := harness.RequestAs(t, "", method, target, body)
		if code != http.StatusUnauthorized && code != http.StatusForbidden &&
			!strings.Contains(answer, "user name is empty") {
			t.Errorf("%s: got %d %s, want a refusal", route, code, answer)
		}
	}
	conn := harness.Must[*grpc.ClientConn](t)(grpc.NewClient("passthrough:///"+h.Etcd,
		grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer conn.Close()
	for _, call := range append(slices.Clip(calls),
		forbiddenCall{method: "etcdserverpb.KV/Range", request: &pb.RangeRequest{Key: []byte(ownInstance), Serializable: true}},
		forbiddenCall{method: "etcdserverpb.KV/DeleteRange", request: &pb.DeleteRangeRequest{Key: []byte(ownInstance)}},
		forbiddenCall{method: "etcdserverpb.Lease/LeaseKeepAlive", request: &pb.LeaseKeepAliveRequest{ID: x.ownLease}},
		forbiddenCall{method: "etcdserverpb.Maintenance/Snapshot", request: &pb.SnapshotRequest{}},
	) {
		err := harness.FirstReply(harness.Within(t, harness.WaitTimeout), conn, call.method, call.request)
		if err == nil || !strings.Contains(err.Error(), "user name is empty") {
			t.Errorf("%s %v: got %v, want a refusal of an anonymous caller", call.method, call.request, err)
		}
	}
}

func (x *hostMatrix) checkPeerPort(t *testing.T) {
	for _, h := range []*harness.ConfinedHost{x.host, x.others[x.member.Name]} {
		cert, presented := h.Identity(t).Certificates[0], false
		transport := &http.Transport{TLSClientConfig: &tls.Config{
			InsecureSkipVerify:   true, // a host does not have the peer CA
			GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { presented = true; return &cert, nil },
		}}
		q := harness.Must[*http.Request](t)(http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout),
			http.MethodGet, "https://"+x.member.Peer+"/version", nil))
		if r, err := transport.RoundTrip(q); err == nil {
			r.Body.Close()
			t.Errorf("the peer port answers %s with %s", h.Node, r.Status)
		} else if !presented {
			t.Errorf("the connection failed before %s presented its certificate: %v", h.Node, err)
		}
		transport.CloseIdleConnections()
	}
}

// checkNames checks that hosts named like the root user or a member get an agent's permissions.
func (x *hostMatrix) checkNames(t *testing.T) {
	for node, h := range x.others {
		user := harness.DialWithCert(t, x.member, h.Identity(t))
		me := harness.MustRequest(t, "", "GET", x.proxyAs(t, h)+"/v1/inspect/whoami", "")
		if !strings.Contains(me, `"user":"agent:`+node+`"`) || !strings.Contains(me, `"root":false`) {
			t.Errorf("%s is %s", node, me)
		}
		requireNoAdminCalls(t, user)
		if user.Get(t, ownInstance) == nil || user.Get(t, hostrecord.HostKey(node)) == nil {
			t.Errorf("%s cannot see the registry or its own record", node)
		}
		for _, key := range []string{hostrecord.HostKey("web"), "/muster/link/us", "/app/k"} {
			harness.RequireDenied(t, user, "etcdserverpb.KV/Range", &pb.RangeRequest{Key: []byte(key)})
		}
		harness.RequireDenied(t, user, "etcdserverpb.KV/DeleteRange", &pb.DeleteRangeRequest{Key: []byte(ownInstance)})
	}
}

// checkOwnServices checks that the host explains its two refused services, and serves the third.
func (x *hostMatrix) checkOwnServices(t *testing.T) {
	x.host.AwaitStatus(t,
		`default/web/web-1-web is registered by another program or host, "web-1"`,
		"default/db/web-db cannot be stored: permission denied: node web may register only web:", "--name web --services web,db")
	harness.AwaitAddresses(t, x.host.DNS, "web-web.web.default.svc.muster.internal", "127.0.0.1")
	x.host.MustControl(t, "drain", "--wait")
	if value := string(x.admin.Get(t, ownInstance).GetValue()); !strings.Contains(value, "DRAINING") {
		t.Errorf("after a drain, the instance is %s", value)
	}
	const override = "/muster/v1/ovr-node/web"
	if x.admin.Get(t, override) == nil {
		t.Error("the drain does not cover the host's other programs")
	}
	x.host.MustControl(t, "drain", "--cancel")
	if kv := x.admin.Get(t, override); kv != nil {
		t.Errorf("a cancelled drain has left %s", kv.GetValue())
	}
}
