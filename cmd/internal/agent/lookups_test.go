package agent

import (
	"bufio"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	"go.etcd.io/etcd/api/v3/authpb"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/core/server"
	"github.com/musterhq/muster/dnsserver/records"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/sdk"
)

const withReaders = withHTTP + "dns-listen: 127.0.0.1:0\nconsul-listen: 127.0.0.1:0\n"

func (f *fixture) putInstance(service, addr string) {
	in := registry.Instance{
		NS: "default", Svc: service, ID: "a", Endpoints: []registry.Endpoint{{Addr: addr, Port: 80}},
	}
	f.done(f.root.Put(f.ctx, in.Ref().InstanceKey(), in.Encode()))
}

// dig returns the text of the agent's reply to a query for the addresses of a name.
func (f *fixture) dig(name string) string {
	c := dns.Client{Net: "tcp", Timeout: time.Minute}
	m, _, err := c.ExchangeContext(f.ctx, new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, false), f.address("dns-listen"))
	f.ok(err)
	return m.String()
}

func (f *fixture) awaitAnswer(name, text string) {
	f.Helper()
	f.await(name+" resolves to "+text, func() bool { return strings.Contains(f.dig(name), text) })
}

// send sends "METHOD PATH [BODY]" to a listener. headers holds alternating names and values.
func (f *fixture) send(flag, line string, headers ...string) *http.Response {
	parts := strings.SplitN(line, " ", 3)
	q, err := http.NewRequestWithContext(f.ctx, parts[0], "http://"+f.address(flag)+parts[1], strings.NewReader(strings.Join(parts[2:], "")))
	f.ok(err)
	for i := 0; i < len(headers); i += 2 {
		q.Header.Set(headers[i], headers[i+1])
	}
	q.Close = true
	r, err := http.DefaultClient.Do(q)
	f.ok(err)
	return r
}

// wantReply checks that the response has the status code and that its body contains text. It
// returns the response's header.
func (f *fixture) wantReply(flag, line string, code int, text string, headers ...string) http.Header {
	f.Helper()
	r := f.send(flag, line, headers...)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	f.ok(err)
	if r.StatusCode != code || !strings.Contains(string(body), text) {
		f.Errorf("%s: got %d %s; want %d with %q", line, r.StatusCode, body, code, text)
	}
	return r.Header
}

// In this test, loopback is an untrusted network, and the queries far exceed the default rate
// limit.
func TestDNSRateLimitZeroMeansNoLimit(t *testing.T) {
	f := newFixture(t)
	for limit, want := range map[int]bool{0: false, 1: true} {
		f.start(fmt.Sprintf("dns: {listen: '127.0.0.1:0', networks: [10.0.0.0/8], rate-limit: %d}\n", limit))
		conn, err := dns.Dial("udp", f.address("dns-listen"))
		f.ok(err)
		f.ok(conn.SetDeadline(time.Now().Add(time.Minute)))
		query, limited := new(dns.Msg).SetQuestion("web.svc.muster.internal.", dns.TypeA), false
		// The loop cannot block: the first rate-limited reply is truncated, not dropped.
		for i := 0; i < 2000 && !limited; i++ {
			f.ok(conn.WriteMsg(query))
			m, err := conn.ReadMsg()
			f.ok(err)
			limited = m.Truncated
		}
		f.ok(conn.Close())
		if limited != want {
			t.Errorf("rate-limit %d: limited is %t", limit, limited)
		}
	}
}

func TestDNSSettingsReachTheServer(t *testing.T) {
	f := newFixture(t)
	f.putInstance("web", "10.0.0.7")
	f.start("dns: {listen: '127.0.0.1:0', zone: test., ttl: 7s, negative-ttl: 9s, advertise: [192.0.2.1]}\n")
	f.awaitAnswer("web.svc.test.", "\t7\tIN\tA\t10.0.0.7")
	f.awaitAnswer("none.svc.test.", "\t9\tIN\tSOA")
	f.awaitAnswer("ns.dns.test.", "192.0.2.1")
	for _, flag := range []string{"http-listen", "consul-listen"} {
		if _, err := configFrom(t, flag+": [192.0.2.1:1, 127.0.0.1:1]", nil, assignments{}); err == nil || !strings.Contains(err.Error(), flag) {
			t.Errorf("%s on a public address: got %v", flag, err)
		}
	}
}

func TestOnlyAGivenNegativeTTLOutlastsAMissingService(t *testing.T) {
	f := newFixture(t)
	f.start("dns: {listen: '127.0.0.1:0', zone: test.}\n")
	f.awaitAnswer("none.svc.test.", "\t1\tIN\tSOA")
	f.start("dns: {listen: '127.0.0.1:0', zone: test., negative-ttl: 5s}\n")
	f.awaitAnswer("none.svc.test.", "\t5\tIN\tSOA")
}

func TestATakenPortStopsTheStart(t *testing.T) {
	running := newFixture(t)
	running.start(withReaders)
	f := &fixture{T: t, ctx: running.ctx, dir: t.TempDir(), endpoint: running.endpoint}
	for _, flag := range []string{"dns-listen", "http-listen", "consul-listen"} {
		f.configure(flag + ": " + running.address(flag) + "\n")
		if a, err := f.open(); err == nil {
			t.Errorf("%s: the agent started on a taken port", flag)
			f.ok(a.close())
		}
	}
}

func TestAllReadersServeTheCacheAsStaleUntilMaxStale(t *testing.T) {
	f := newFixture(t)
	f.putInstance("web", "10.0.0.7")
	f.ok(records.Set(f.ctx, f.root, "db.muster.internal", "A", 0, "10.0.0.9"))
	f.start(withReaders)
	f.awaitAnswer("db.muster.internal.", "10.0.0.9")
	f.wantReply("consul-listen", "GET /v1/health/service/web?consistent", 200, "10.0.0.7")
	f.stop()
	f.stopMember()

	f.start(withReaders)
	for name, addr := range map[string]string{"web.svc.muster.internal.": "10.0.0.7", "db.muster.internal.": "10.0.0.9"} {
		if got := f.dig(name); !strings.Contains(got, addr) || !strings.Contains(got, "Stale Answer") {
			t.Errorf("got %s", got)
		}
	}
	if h := f.wantReply("http-listen", "GET /v1/services/web", 200, "10.0.0.7"); h.Get("Age") == "" {
		t.Errorf("a lookup is not marked as stale: %v", h)
	}
	if h := f.wantReply("consul-listen", "GET /v1/health/service/web", 200, "10.0.0.7"); h.Get("X-Consul-KnownLeader") != "false" {
		t.Errorf("a Consul lookup is not marked as stale: %v", h)
	}
	f.wantReply("http-listen", "GET /v1/services/web?min_rev=999", 503, "the cluster is unreachable")
	stream := f.send("http-listen", "GET /v1/watch?service=web&rev=1")
	events := bufio.NewScanner(stream.Body)
	for events.Scan() && !strings.HasPrefix(events.Text(), "data:") {
	}
	if got := events.Text(); !strings.Contains(got, `"reset":true,"age":`) || stream.Header.Get("Age") == "" {
		t.Errorf("a stream that resumes during the outage begins with %q", got)
	}
	f.ok(stream.Body.Close())

	// When the agent loads its cache, the cache is younger than --max-stale. It exceeds that age
	// while the agent runs.
	services, err := f.agent.catalog(f.ctx)
	f.ok(err)
	f.start(withReaders + fmt.Sprintf("max-stale: %v\n", services.Staleness()+2*time.Second))
	f.awaitAnswer("web.svc.muster.internal.", "SERVFAIL")
	f.wantReply("consul-listen", "GET /v1/health/service/web", 500, "No cluster leader")
	f.wantReply("http-listen", "GET /v1/datacenters", 503, "")
}

func TestReadersActAsTheirCallers(t *testing.T) {
	f := newFixture(t)
	f.putInstance("web", "10.0.0.7")
	f.enableAuth()
	f.start(withReaders + asHostUser)
	const register = `PUT /v1/agent/service/register {"Name":"db","Address":"10.0.0.8","Port":1}`
	for token, code := range map[string]int{"": 403, "nobody:nobody-1": 403, "guest:wrong": 403, "guest:guest-1": 200} {
		f.wantReply("consul-listen", "GET /v1/health/service/web?consistent", code, "", "X-Consul-Token", token)
		f.wantReply("consul-listen", register, 403, "", "X-Consul-Token", token)
	}
	// The header holds the credentials of the user "guest".
	f.wantReply("consul-listen", "GET /v1/catalog/services", 200, "web", "Authorization", "Basic Z3Vlc3Q6Z3Vlc3QtMQ==")
	f.grant("host", authpb.Permission_READWRITE, "app/")
	f.wantReply("consul-listen", "PUT /v1/kv/app/a?token=guest:guest-1 1", 403, "Permission denied")
	for credentials, code := range map[string]int{"": 401, "nobody:nobody-1": 403, "guest:guest-1": 200} {
		f.wantCode("/v1/services/web", credentials, code)
	}
	f.wantReply("http-listen", `PUT /v1/services/db/instances/a {"endpoints":[{"addr":"10.0.0.8","port":1}]}`, 403, "", "Authorization", "Basic Z3Vlc3Q6Z3Vlc3QtMQ==")
}

func TestOnlyRegistrationsOnThisHostGetTheAgentsNode(t *testing.T) {
	f := newFixture(t)
	f.start(withHTTP)
	host, err := os.Hostname()
	f.ok(err)
	for i, c := range []struct {
		addr, header string
		local        bool
	}{
		{"127.0.0.11", "", true},
		{"::1", "", true},
		{"localhost", "", true},
		{host, "", true},
		{"198.51.100.9", "", false},
		{"db.example", "", false},
		{"198.51.100.9", "behind-nat", true},
	} {
		ref := registry.Ref{NS: "default", Svc: "web", ID: fmt.Sprint("i", i)}
		put := fmt.Sprintf(`PUT /v1/services/web/instances/%s {"endpoints":[{"addr":%q,"port":1}]}`, ref.ID, c.addr)
		f.wantReply("http-listen", put, 200, "", "Muster-Host", c.header)

		stored, _, err := registry.New(registry.Config{Store: f.root}).Get(f.ctx, ref)
		f.ok(err)
		if got := stored.Instance.Node; (got == f.agent.cfg.node) != c.local {
			t.Errorf("%+v has the node %q; the agent's is %q", c, got, f.agent.cfg.node)
		}
	}
}

func TestUnreadableStoredRecordsAreReported(t *testing.T) {
	f := newFixture(t)
	f.putInstance("web", "10.0.0.7")
	f.ok(records.Set(f.ctx, f.root, "db.muster.internal", "A", 0, "10.0.0.9"))
	f.enableAuth()
	f.start(withReaders + asHostUser)
	f.awaitProblem("dns", "grant-permission ROLE read /skydns/")
	f.awaitAnswer("web.svc.muster.internal.", "10.0.0.7")
	if got := f.dig("none.muster.internal."); !strings.Contains(got, "NXDOMAIN") || strings.Contains(got, "EDE") {
		t.Errorf("an agent without stored records answers %s", got)
	}
	f.grant("host", authpb.Permission_READ, records.Prefix)
	f.awaitAnswer("db.muster.internal.", "10.0.0.9")
	f.awaitNoProblem("dns")

	f.stop()
	f.done(f.auth.RoleRevokePermission(f.ctx, &pb.AuthRoleRevokePermissionRequest{Role: "host", Key: []byte(records.Prefix), RangeEnd: []byte(sdk.PrefixEnd(records.Prefix))}))
	f.start(withReaders + asHostUser)
	f.awaitProblem("dns", "may no longer read")
	if got := f.dig("db.muster.internal."); !strings.Contains(got, "10.0.0.9") || !strings.Contains(got, "Stale Answer") {
		t.Errorf("after the permission was withdrawn: %s", got)
	}
}

func TestConsulIndexesSurviveABootstrapWhileTheAgentIsDown(t *testing.T) {
	f := newFixture(t)
	populate := func(addr string) {
		f.done(f.root.Put(f.ctx, "a", []byte(addr)))
		f.putInstance("web", addr)
	}
	populate("10.0.0.7")
	f.start(withReaders)
	indexes := map[string]string{}
	for _, path := range []string{"GET /v1/health/service/web?consistent", "GET /v1/kv/a?raw"} {
		indexes[path] = f.wantReply("consul-listen", path, 200, "10.0.0.7").Get("X-Consul-Index")
	}
	f.stop()
	f.stopMember()
	next := &fixture{T: t, ctx: f.ctx, dir: t.TempDir()}
	next.startMember(server.Default(), "http", sdk.Config{})
	f.member, f.root, f.endpoint = next.member, next.root, next.endpoint
	populate("10.0.0.8")
	f.start(withReaders)
	f.awaitAnswer("web.svc.muster.internal.", "10.0.0.8")
	for path, index := range indexes {
		if f.wantReply("consul-listen", path+"&wait=20s&index="+index, 200, "10.0.0.8").Get("X-Consul-Index") == index {
			t.Errorf("%s: the new cluster repeats the index %s", path, index)
		}
	}
}

func TestConsulRegistrationsLastAsLongAsThePort(t *testing.T) {
	f := newFixture(t)
	registered := func() bool { return strings.Contains(f.registry(), "/inst/default/db/") }
	f.start(withReaders)
	f.wantReply("consul-listen", `PUT /v1/agent/service/register {"Name":"db","Address":"10.0.0.8","Port":1}`, 200, "")
	f.await("db is registered", registered)
	f.start(withReaders)
	f.wantReply("consul-listen", "GET /v1/agent/services", 200, "10.0.0.8")
	f.start(withHTTP)
	f.await("db is deregistered", func() bool { return !registered() })
}
