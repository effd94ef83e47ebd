package overload

import (
	"bytes"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/miekg/dns"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/internal/test/e2e/harness"
)

func init() {
	stalledSuites = append(stalledSuites, stalledSuite{"agent", func(t *testing.T) stalledTarget {
		_, target := startStalledAgent(t)
		return target
	}})
	if os.Getenv(stalledClientsEnv) != "" { // the short run skips all routes of this suite
		stalledSuites = append(stalledSuites, stalledSuite{"agent-oversize", startOversizeAgent})
	}
}

// startOversizeAgent returns a target whose clients send transactions that read many large ranges.
// The clients never read the replies. The target's memory limit is raised by the size of one reply
// that contains 12 such ranges.
func startOversizeAgent(t *testing.T) stalledTarget {
	a, target := startStalledAgent(t)
	target.limit, target.routes = target.limit+12*5_000_000, a.oversize
	return target
}

// stalledAgent is an agent with all its listeners, and the users that call it.
type stalledAgent struct {
	*harness.Process
	member                                    *harness.Member
	http, consul, etcd, dns, gateway, metrics string
	root                                      harness.HTTPUser // connected to the member
	heavy                                     grpcUser         // connected to the agent
	routes                                    []stalledRoute
	oversize                                  []stalledRoute // see startOversizeAgent
}

func startStalledAgent(t *testing.T) (*stalledAgent, stalledTarget) {
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	m := harness.NewMember(t, "stalled", "--initial-root-password-file="+password, "--bcrypt-cost=4",
		"--unsafe-no-fsync", "--log-level=debug", "--auth-token-ttl=86400")
	m.Start(t)
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	a := &stalledAgent{
		member: m, root: harness.LoginHTTP(t, m, "root"),
		http: harness.FreePort(t), consul: harness.FreePort(t), etcd: harness.FreePort(t), dns: harness.FreePort(t),
		gateway: harness.FreePort(t), metrics: harness.FreePort(t),
	}
	a.root.Must(t, "POST /v3/auth/role/add", `{"name":"heavy"}`)
	for _, name := range []string{"heavy", "light"} {
		a.root.Must(t, "POST /v3/auth/user/add", `{"name":"`+name+`","password":"secret"}`)
		a.root.Must(t, "POST /v3/auth/user/grant", `{"user":"`+name+`","role":"root"}`)
	}
	a.root.Must(t, "POST /v3/auth/user/add", `{"name":"narrow","password":"secret"}`)
	seedLargeAnswers(t, a.root)
	seedLargeCalls(t, loginGRPC(t, m.Client, "root"))
	a.Process = harness.StartEndpoint(t, "agent", "--data-dir", t.TempDir(), "--endpoints", m.Client,
		"--user=root", "--password-file", password,
		"--node-name=h1", "--node-addr=127.0.0.1", "--log-level=debug", "--etcd-prefixes=/big/", "--http-listen", a.http, "--consul-listen", a.consul,
		"--etcd-listen", a.etcd, "--dns-listen", a.dns, "--gateway-listen", a.gateway, "--metrics-listen", a.metrics)
	a.heavy = loginGRPC(t, a.etcd, "heavy")
	light := loginGRPC(t, a.etcd, "light")
	lightHTTP, lightConsul := harness.HTTPUser{URL: "http://" + a.http, Token: "light:secret"},
		harness.HTTPUser{URL: "http://" + a.consul, Token: "light:secret"}
	limit := a.idleBytes(t, light, lightHTTP) + 128<<20
	for i := range 10 {
		lightConsul.Must(t, fmt.Sprint("PUT /v1/kv/big/", i), strings.Repeat("x", 500_000))
	}
	a.addHTTPRoutes(t)
	a.addConsulRoutes(t)
	a.addGRPCRoutes(t)
	a.addOtherListeners(t)
	probe := func() error {
		if status, err := a.root.Call(t, "POST /v3/auth/status", "{}"); err != nil ||
			!strings.Contains(status, `"enabled":true`) {
			return fmt.Errorf("authentication is not enabled: %q, %w", status, err)
		}
		if err := light.call(t, "etcdserverpb.KV/Put", &pb.PutRequest{Key: []byte("/light/k")}, new(pb.PutResponse)); err != nil {
			return err
		}
		if err := light.call(t, "etcdserverpb.KV/Range", &pb.RangeRequest{Key: []byte("/big/1")}, new(pb.RangeResponse)); err != nil {
			return err
		}
		if _, err := lightConsul.Call(t, "GET /v1/kv/big/1", ""); err != nil {
			return err
		}
		_, err := lightHTTP.Call(t, "GET /v1/services/big/instances/i0", "")
		return err
	}
	if err := probe(); err != nil {
		t.Fatal(err)
	}
	return a, stalledTarget{pid: a.Cmd.Process.Pid, limit: limit, routes: a.routes, probe: probe}
}

// idleBytes returns the agent's resident memory after it has loaded its catalog and key cache, and
// before it has built any large response.
func (a *stalledAgent) idleBytes(t *testing.T, overGRPC grpcUser, overHTTP harness.HTTPUser) int64 {
	harness.Eventually(t, "the agent has loaded its catalog", func() bool {
		_, err := overHTTP.Call(t, "GET /v1/services", "")
		return err == nil
	})
	harness.Eventually(t, "the agent answers from its copy", func() bool {
		overGRPC.must(t, "etcdserverpb.KV/Range", &pb.RangeRequest{Key: []byte("/big/1"), Serializable: true, CountOnly: true})
		return a.metric(t, "muster_agent_etcd_local_reads_total") > 0
	})
	var level int64
	var since time.Time
	harness.Eventually(t, "the agent's memory is steady", func() bool {
		if now := statusBytes(t, a.Cmd.Process.Pid, "VmRSS"); max(now-level, level-now) >= flatGrowth {
			level, since = now, time.Now()
		}
		return time.Since(since) >= 300*time.Millisecond
	})
	t.Logf("the idle agent has %d MiB", level>>20)
	return level
}

func (a *stalledAgent) metric(t *testing.T, name string) int64 {
	return harness.HTTPUser{URL: "http://" + a.metrics}.Metric(t, name)
}

func (a *stalledAgent) add(name string, quick bool, stall func(*testing.T) io.Closer) {
	a.routes = append(a.routes, stalledRoute{name: strings.TrimSpace(name), quick: quick, stall: stall})
}

// header returns the HTTP header for a request by the user "heavy".
func (a *stalledAgent) header(addr string, pairs ...string) http.Header {
	h := http.Header{"Authorization": {"heavy:secret"}}
	if addr == a.etcd {
		h.Set("Authorization", a.heavy.token)
	}
	for pair := range slices.Chunk(pairs, 2) {
		h.Set(pair[0], pair[1])
	}
	return h
}

// addGeneric adds clients that work for any route. They either read nothing, or stop in the middle
// of sending a request body.
func (a *stalledAgent) addGeneric(port, addr, route string, size int) {
	method, path, _ := strings.Cut(route, " ")
	if method == http.MethodGet {
		a.add(port+" "+route+" (generic)", false, stallHTTP(addr, method, path, a.header(addr), ""))
		return
	}
	partial := (`{"value":"` + strings.Repeat("A", size))[:size]
	a.add(port+" "+route+" (upload)", false, stallHTTP(addr, method, path, a.header(addr, "Content-Length", strconv.Itoa(size+4)), partial))
}

// port returns the name and address of the agent's listener that serves a path of the member's API.
// It returns empty strings if the agent does not serve the path.
func (a *stalledAgent) port(path string) (name, addr string) {
	switch {
	case strings.HasPrefix(path, "/v3"):
		return "etcd", a.etcd
	case strings.HasPrefix(path, "/v1/") && !strings.HasPrefix(path, "/v1/inspect") && !strings.HasPrefix(path, "/v1/console/"):
		return "http", a.http
	}
	return "", ""
}

func (a *stalledAgent) addHTTPRoutes(t *testing.T) {
	for _, r := range largeRequests() {
		method, path, _ := strings.Cut(r.route, " ")
		port, addr := a.port(path)
		if port == "" {
			continue
		}
		name, h := port+" "+r.route+" "+r.query, a.header(addr)
		if r.events {
			name, h = name+" (events)", a.header(addr, "Accept", "text/event-stream")
		}
		harness.HTTPUser{URL: "http://" + addr}.RequireAccepted(t, method, path+"?"+r.query, h, r.body)
		a.add(name, r.query == "from=1", stallHTTP(addr, method, path+"?"+r.query, h, r.body))
	}
	routes := append(harness.ServedRoutes(t, a.member, a.root),
		harness.LoggedRoutes(t, a.Process, "mounted HTTP routes")...)
	for _, route := range slices.Compact(slices.Sorted(slices.Values(routes))) {
		_, path, _ := strings.Cut(route, " ")
		if port, addr := a.port(path); port != "" {
			a.addGeneric(port, addr, route, 1_000_000)
		}
	}
	subscribe := stallHTTP(a.http, "GET", "/v1/topics/live", a.header(a.http, "Accept", "text/event-stream"), "")
	a.add("http subscribers of new messages", false, withWrites(subscribe, func(t *testing.T) {
		a.root.Must(t, "POST /v1/topics/live", strings.Repeat("x", 500_000))
	}))
}

// withWrites wraps stall so that it calls write after every 250 clients.
func withWrites(stall func(*testing.T) io.Closer, write func(*testing.T)) func(*testing.T) io.Closer {
	clients := 0
	return func(t *testing.T) io.Closer {
		client := stall(t)
		if clients++; clients%250 == 0 {
			// sleep, because a stalled client cannot report that its request has arrived
			time.Sleep(500 * time.Millisecond)
			write(t)
			write(t)
		}
		return client
	}
}

func (a *stalledAgent) addConsulRoutes(t *testing.T) {
	get := func(target string) func(*testing.T) io.Closer {
		return stallHTTP(a.consul, "GET", target, a.header(a.consul), "")
	}
	user := harness.HTTPUser{URL: "http://" + a.consul, Token: "heavy:secret"}
	for _, target := range []string{"/v1/kv/big?recurse", "/v1/kv/big/0?raw", "/v1/health/service/big?near=_agent", "/v1/catalog/service/big"} {
		user.RequireAccepted(t, "GET", target, a.header(a.consul), "")
		a.add("consul GET "+target, target == "/v1/kv/big?recurse", get(target))
	}
	const readTree = `{"KV":{"Verb":"get-tree","Key":"big"}}`
	for name, body := range map[string]string{
		"reads": "[" + readTree + "]", "writes": "[" + readTree + `,{"KV":{"Verb":"delete","Key":"big/none"}}]`,
	} {
		user.RequireAccepted(t, "PUT", "/v1/txn", a.header(a.consul), body)
		a.add("consul txn that "+name, false, stallHTTP(a.consul, "PUT", "/v1/txn", a.header(a.consul), body))
	}
	for _, route := range harness.LoggedRoutes(t, a.Process, "mounted Consul routes") {
		a.addGeneric("consul", a.consul, route, 500_000)
	}
	// The function blocking returns a client that sends a Consul blocking query for the given URL.
	// The query waits for the next change.
	blocking := func(target string) func(*testing.T) io.Closer {
		return func(t *testing.T) io.Closer {
			r, err := user.Open(t, "GET", "/v1/kv/?keys&separator=/", a.header(a.consul), "")
			if err != nil {
				t.Fatal(err)
			}
			r.Body.Close()
			return get(target + "index=" + r.Header.Get("X-Consul-Index"))(t)
		}
	}
	a.add("consul woken KV queries", false, withWrites(blocking("/v1/kv/big/0?"), func(t *testing.T) {
		a.root.Must(t, "POST /v3/kv/put", `{"key":"YmlnLzA=","value":"`+strings.Repeat("A", 600_000)+`"}`)
	}))
	changes := 0
	a.add("consul woken health queries", false, withWrites(blocking("/v1/health/service/big?"), func(t *testing.T) {
		changes++
		a.root.Must(t, fmt.Sprint("PUT /v1/services/big/instances/new", changes),
			`{"ttl":86400,"endpoints":[{"addr":"127.0.0.1","port":1}]}`)
	}))
}

func (a *stalledAgent) addGRPCRoutes(t *testing.T) {
	stall := func(call largeCall, window uint32) func(*testing.T) io.Closer {
		return stallGRPC(a.etcd, call.method, a.heavy.token, window, bytes.Repeat(grpcMessage(t, call.request), 1+call.repeat), call.repeat == 0)
	}
	fromCopy := &pb.RangeRequest{Key: []byte("/big/"), RangeEnd: []byte("/big0"), Serializable: true}
	a.add("etcd distinct watches of new events", false, withWrites(a.stallDistinctWatches(), func(t *testing.T) {
		a.root.Must(t, "POST /v3/kv/put", `{"key":"L2xpdmUv","value":"`+strings.Repeat("A", 600_000)+`"}`)
	}))
	for _, call := range append(largeCalls(), largeCall{method: "etcdserverpb.KV/Range", variant: "copy", request: fromCopy}) {
		if strings.Contains(call.variant, "ranges") {
			check := a.repliesReplaced
			if call.variant == "128 ranges" {
				check = a.refusedAsTooLarge(call)
			}
			a.oversize = append(a.oversize, stalledRoute{name: call.variant, stall: stall(call, 0), startCheck: check})
			continue
		}
		name := "etcd " + strings.TrimSpace(call.method+" "+call.variant)
		a.add(name+" (no window)", call.variant == "history", stall(call, 0))
		a.add(name+" (socket not read)", false, stall(call, 1<<30))
		a.add(name+" (one connection)", false, a.heavy.stallStream(call))
	}
	for _, row := range access.Methods() {
		method, token := row.Service+"/"+row.Name, a.heavy.token
		if row.Name == "AuthDisable" {
			// Call AuthDisable as an unprivileged user. The user "heavy" is root, so its call would
			// really disable authentication. The server could then no longer tell the test's heavy
			// and light users apart, because they share one address.
			token = loginGRPC(t, a.etcd, "narrow").token
		}
		a.add("etcd "+method+" (generic)", false, stallGRPC(a.etcd, method, token, 0, grpcMessage(t, new(emptypb.Empty)), true))
		a.add("etcd "+method+" (upload)", false, stallUpload(a.etcd, method, a.heavy.token))
	}
}

// repliesReplaced returns a function that reports whether the agent has discarded two unread
// replies of stalled clients. The agent discards such replies to make space for later ones.
func (a *stalledAgent) repliesReplaced(t *testing.T) func() bool {
	const reclaimed = `muster_budget_reclaimed_total{part="answers"}`
	before := a.metric(t, reclaimed)
	return func() bool { return a.metric(t, reclaimed) >= before+2 }
}

// refusedAsTooLarge returns a check that requires the member to reject the call. The check makes
// the call as a normal client does, and reads the reply. The memory used for that call counts
// toward the route's peak memory.
func (a *stalledAgent) refusedAsTooLarge(call largeCall) func(*testing.T) func() bool {
	return func(t *testing.T) func() bool {
		if err := a.heavy.call(t, call.method, call.request, new(emptypb.Empty)); !strings.Contains(fmt.Sprint(err), "ranges overlap") {
			t.Fatalf("got %v, want the member's refusal", err)
		}
		return func() bool { return true }
	}
}

// stallDistinctWatches returns clients whose watches all cover the key /live/. The watches differ,
// so the agent cannot merge them.
func (a *stalledAgent) stallDistinctWatches() func(*testing.T) io.Closer {
	clients := 0
	return func(t *testing.T) io.Closer {
		clients++
		create := &pb.WatchCreateRequest{Key: []byte("/live/"), RangeEnd: fmt.Append(nil, "/live/", clients)}
		body := grpcMessage(t, &pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}})
		return stallGRPC(a.etcd, "etcdserverpb.Watch/Watch", a.heavy.token, 1<<10, body, false)(t)
	}
}

func (a *stalledAgent) addOtherListeners(t *testing.T) {
	query, err := new(dns.Msg).SetQuestion("big.svc.muster.internal.", dns.TypeTXT).Pack()
	if err != nil {
		t.Fatal(err)
	}
	a.add("dns", false, stallAfter(a.dns, strings.Repeat(string(append([]byte{0, byte(len(query))}, query...)), 2000)))
	// The gateway only forwards bytes, so its clients need a token issued by the member.
	const bigRange = `{"key":"L2JpZy8=","range_end":"L2JpZzA="}`
	atMember := http.Header{"Authorization": {harness.LoginHTTP(t, a.member, "heavy").Token}}
	harness.HTTPUser{URL: "http://" + a.gateway}.RequireAccepted(t, "POST", "/v3/kv/range", atMember, bigRange)
	a.add("gateway", false, stallHTTP(a.gateway, "POST", "/v3/kv/range", atMember, bigRange))
	a.add("metrics", false, stallAfter(a.metrics, strings.Repeat("GET /metrics HTTP/1.1\r\nHost: localhost\r\n\r\n", 100)))
	for name, addr := range map[string]string{"http": a.http, "consul": a.consul, "etcd": a.etcd, "metrics": a.metrics} {
		a.add(name+" unfinished header", false, stallAfter(addr, "GET /version HTTP/1.1\r\nX: ", strings.Repeat("x", 60_000)))
		a.add(name+" silent connection", false, stallAfter(addr))
	}
}
