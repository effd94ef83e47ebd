package e2e

import (
	"encoding/base64"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"google.golang.org/protobuf/encoding/prototext"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
)

func init() { stalledSuites = append(stalledSuites, stalledSuite{"member-http", startStalledHTTP}) }

// A largeRequest is a request that has a large response. A route without a largeRequest is tested
// with generic clients instead, which need no knowledge of the route.
type largeRequest struct {
	route, query, body string
	events, quick      bool
}

func largeRequests() []largeRequest {
	const (
		all   = `"key":"L2JpZy8=","range_end":"L2JpZzA="` // the prefix /big/
		watch = `{"create_request":{` + all + `,"start_revision":1}}`
	)
	return []largeRequest{
		{route: "GET /v1/inspect/history", query: "key=/big/0", quick: true},
		{route: "GET /v1/inspect/keys", query: "prefix=/long/&search=x&limit=1000"},
		{route: "GET /v1/inspect/service", query: "name=big"},
		{route: "GET /v1/inspect/explain/key", query: "name=/big/0"},
		{route: "GET /v1/inspect/explain/service", query: "name=big"},
		{route: "GET /v1/console/export", query: "prefix=/long/"},
		{route: "POST /v1/console/undo/preview", query: "prefix=/long/&to=1"},
		{route: "POST /v1/console/import/preview", query: "prefix=/long/&prune=true", body: "[]"},
		{route: "GET /v1/services/big"},
		{route: "GET /v1/services/big", events: true, quick: true},
		{route: "GET /v1/services/big/instances/i0"},
		{route: "GET /v1/watch", query: "service=big", events: true},
		{route: "GET /v1/sd/prometheus"},
		{route: "GET /v1/topics/big", query: "from=oldest", events: true, quick: true},
		{route: "GET /v1/topics/big", query: "from=1", events: true},
		{route: "GET /v1/elections/leader", events: true},
		{route: "POST /v1/queues/jobs/claim", events: true},
		{route: "POST /v1/locks/contended", events: true},
		{route: "GET /v2/keys/big", query: "recursive=true"},
		{route: "GET /v2/keys/big", query: "recursive=true&wait=true&stream=true&waitIndex=1"},
		{route: "POST /v3/kv/range", body: "{" + all + "}", quick: true},
		{route: "POST /v3beta/kv/range", body: "{" + all + "}"},
		{route: "POST /v3/kv/txn", body: `{"success":[{"request_range":{` + all + `}}]}`},
		{route: "POST /v3/watch", body: watch},
		{route: "POST /v3/maintenance/snapshot", body: "{}"},
		{route: "POST /v3/election/observe", body: `{"name":"bGVhZGVy"}`},
	}
}

func startStalledHTTP(t *testing.T) stalledTarget {
	password := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(password, []byte("secret"), 0o600); err != nil {
		t.Fatal(err)
	}
	metrics := freePort(t)
	m := newMember(t, "stalled", "--initial-root-password-file="+password, "--bcrypt-cost=4", "--unsafe-no-fsync",
		"--log-level=debug", "--enable-pprof", "--listen-metrics-urls=http://"+metrics, "--auth-token-ttl=86400")
	startOnSmallHost(t, m, 2*22<<20+256<<20) // the limit below, for the 22 MiB of seedLargeAnswers
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	root := loginHTTP(t, m, "root")
	root.must(t, "POST /v3/auth/user/add", `{"name":"light","password":"secret"}`)
	root.must(t, "POST /v3/auth/user/grant", `{"user":"light","role":"root"}`)
	light := loginHTTP(t, m, "light")
	seedLargeAnswers(t, root)

	limit, goroutines := 2*light.metric(t, "etcd_mvcc_db_total_size_in_use_in_bytes")+256<<20, light.metric(t, "go_goroutines")
	// Allow some extra goroutines for the probe's connections.
	idle := func() bool { return light.metric(t, "go_goroutines") < goroutines+50 }
	routes := append(stalledHTTPRoutes(t, m, root), stalledRoute{name: "metrics listener", stall: stallHTTP(metrics, "GET", "/metrics", nil, "")})
	return stalledTarget{pid: m.Cmd.Process.Pid, limit: limit, idle: idle, routes: routes, probe: func() error {
		for _, r := range [][2]string{
			{"POST /v3/kv/put", `{"key":"bGlnaHQ="}`},
			{"GET /v1/services/big/instances/i0", ""},
			{"POST /v3/kv/range", `{"key":"L2JpZy8x"}`},
			{"GET /v1/inspect/keys?prefix=/big/", ""},
		} {
			if _, err := light.call(t, r[0], r[1]); err != nil {
				return err
			}
		}
		return nil
	}}
}

// seedLargeAnswers stores about 5 MB for each kind of route.
func seedLargeAnswers(t *testing.T, root httpUser) {
	value, encode := strings.Repeat("x", 500_000), func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	put := func(key, value string) {
		root.must(t, "POST /v3/kv/put", fmt.Sprintf(`{"key":%q,"value":%q}`, encode(key), encode(value)))
	}
	var meta []string
	for i := range 60 {
		meta = append(meta, fmt.Sprintf(`"k%d":%q`, i, value[:8000]))
	}
	for i := range 10 {
		put("/big/0", value)
		put(fmt.Sprintf("/big/%d", i), value)
		put(fmt.Sprintf("/long/%d%s", i, value[:200_000]), "")
		root.must(t, "POST /v1/topics/big", value)
		root.must(t, fmt.Sprintf("PUT /v1/services/big/instances/i%d", i),
			`{"ttl":86400,"endpoints":[{"addr":"127.0.0.1","port":1}],"meta":{`+strings.Join(meta, ",")+`}}`)
	}
	root.must(t, "POST /v1/queues/jobs/items", value)
	put("leader/1", value+value)
}

// stalledHTTPRoutes returns a test case for each largeRequest, and test cases with generic clients
// for every route that the member serves.
func stalledHTTPRoutes(t *testing.T, m *Member, user httpUser) (routes []stalledRoute) {
	header := func(pairs ...string) http.Header {
		h := http.Header{"Authorization": {user.token}}
		for pair := range slices.Chunk(pairs, 2) {
			h.Set(pair[0], pair[1])
		}
		return h
	}
	add := func(name string, quick bool, stall func(*testing.T) io.Closer) {
		routes = append(routes, stalledRoute{name: strings.TrimSpace(name), quick: quick, stall: stall})
	}
	socket := header("Upgrade", "websocket", "Connection", "Upgrade", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key", "AAAAAAAAAAAAAAAAAAAAAA==")
	for _, r := range largeRequests() {
		method, path, _ := strings.Cut(r.route, " ")
		name, h := r.route+" "+r.query, header()
		if r.events {
			name, h = name+" (events)", header("Accept", "text/event-stream")
		}
		user.requireAccepted(t, method, path+"?"+r.query, h, r.body)
		add(name, r.quick, stallHTTP(m.Client, method, path+"?"+r.query, h, r.body))
		if strings.HasPrefix(path, "/v3/") {
			add("WebSocket "+path, false, stallHTTP(m.Client, "GET", path, socket, socketFrame(len(r.body))+r.body))
		}
	}

	// In these cases, many clients wait for a change, and one write sends a large value to all of
	// them at once.
	value, events := strings.Repeat("A", 1_000_000), header("Accept", "text/event-stream")
	// The key is "live/1" in base64.
	proclaim := func(t *testing.T) { user.must(t, "POST /v3/kv/put", `{"key":"bGl2ZS8x","value":"`+value+`"}`) }
	for name, stall := range map[string]func(*testing.T) io.Closer{
		"observers":         stallHTTP(m.Client, "GET", "/v1/elections/live", events, ""),
		"gateway observers": stallHTTP(m.Client, "POST", "/v3/election/observe", header(), `{"name":"bGl2ZQ=="}`),
		"gateway watchers":  stallHTTP(m.Client, "POST", "/v3/watch", header(), `{"create_request":{"key":"bGl2ZS8x"}}`),
	} {
		add(name+" of new values", false, withWrites(stall, proclaim))
	}
	add("subscribers of new messages", false, withWrites(stallHTTP(m.Client, "GET", "/v1/topics/live", events, ""),
		func(t *testing.T) { user.must(t, "POST /v1/topics/live", value[:500_000]) }))

	partial := `{"value":"` + strings.Repeat("A", 1_000_000)
	upload := header("Content-Length", strconv.Itoa(len(partial)+4), "Content-Type", "application/x-www-form-urlencoded")
	for _, route := range servedRoutes(t, m, user) {
		if method, path, _ := strings.Cut(route, " "); method == "GET" {
			add(route+" (generic)", false, stallHTTP(m.Client, method, path, header(), ""))
		} else {
			add(route+" (upload)", route == "POST /v3/kv/put", stallHTTP(m.Client, method, path, upload, partial))
		}
	}
	add("POST /v1/console/import (file)", false, stallHTTP(m.Client, "POST", "/v1/console/import?prefix=/big/&rev=1", upload, partial))
	add("PUT /v2/keys/big (upload)", false, stallHTTP(m.Client, "PUT", "/v2/keys/big", upload, partial))
	add("WebSocket /v3/watch (upload)", false, stallHTTP(m.Client, "GET", "/v3/watch", socket, socketFrame(len(partial)+1)+partial))
	add("chunked upload", false, stallAfter(m.Client,
		fmt.Sprintf("POST /v3/kv/put HTTP/1.1\r\nHost: localhost\r\nTransfer-Encoding: chunked\r\n\r\n%x\r\n", len(partial)+1), partial))
	add("unfinished header", false, stallAfter(m.Client, "GET /version HTTP/1.1\r\nX: ", partial[:60_000]))
	add("silent connection", false, stallAfter(m.Client))
	return routes
}

// socketFrame returns the header of a WebSocket text frame of n bytes, with a mask of zeros.
func socketFrame(n int) string {
	return string(append(binary.BigEndian.AppendUint64([]byte{0x81, 0x80 | 127}, uint64(n)), 0, 0, 0, 0))
}

// servedRoutes returns "METHOD path" for each pattern of the member's router. It adds the more
// specific routes listed in the OpenAPI document and in the gateway's service definitions.
func servedRoutes(t *testing.T, m *Member, user httpUser) []string {
	routes := map[string]bool{}
	add := func(method, path string) {
		path = regexp.MustCompile(`\{[^}]*\}`).ReplaceAllString(strings.TrimSuffix(path, "{$}"), "big")
		routes[strings.ToUpper(method)+" "+path] = true
	}
	logged := regexp.MustCompile(`mounted HTTP routes.*patterns"?[:=]"([^"]*)"`).FindStringSubmatch(m.Log())
	if logged == nil {
		t.Fatal("the member has not logged its routes")
	}
	for pattern := range strings.SplitSeq(logged[1], ",") {
		if method, path, ok := strings.Cut(pattern, " "); ok {
			add(method, path)
		} else {
			add("GET", pattern)
			add("POST", pattern)
		}
	}
	var document struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal([]byte(user.must(t, "GET /v1/openapi.json", "")), &document); err != nil {
		t.Fatal(err)
	}
	for path, operations := range document.Paths {
		for method := range operations {
			add(method, path)
		}
	}
	protoregistry.GlobalFiles.RangeFiles(func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for j := range methods.Len() {
				for _, path := range regexp.MustCompile(`/v3/[a-z/]+`).FindAllString(prototext.Format(methods.Get(j).Options()), -1) {
					add("POST", path)
				}
			}
		}
		return true
	})
	for _, required := range []string{"GET /v1/inspect/leases", "POST /v1/queues/big/claim", "POST /v3/kv/put"} {
		if !routes[required] {
			t.Fatalf("route %s is missing: the format of a route listing has changed", required)
		}
	}
	return slices.Sorted(maps.Keys(routes))
}

// httpUser makes a user's requests.
type httpUser struct{ url, token string }

func loginHTTP(t *testing.T, m *Member, name string) httpUser {
	user := httpUser{url: m.URL(m.Client)}
	var answer struct{ Token string }
	if err := json.Unmarshal([]byte(user.must(t, "POST /v3/auth/authenticate", `{"name":"`+name+`","password":"secret"}`)), &answer); err != nil {
		t.Fatal(err)
	}
	user.token = answer.Token
	return user
}

func (u httpUser) open(t *testing.T, method, target string, header http.Header, body string) (*http.Response, error) {
	q, err := http.NewRequestWithContext(within(t, waitTimeout), method, u.url+target, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	q.Header = header
	r, err := http.DefaultClient.Do(q)
	if err == nil && r.StatusCode >= http.StatusMultipleChoices {
		defer r.Body.Close()
		text, _ := io.ReadAll(r.Body)
		return nil, fmt.Errorf("%s %s: %s: %s", method, target, r.Status, text)
	}
	return r, err
}

// requireAccepted fails if the member rejects a request, because stalling it would test nothing.
func (u httpUser) requireAccepted(t *testing.T, method, target string, header http.Header, body string) {
	t.Helper()
	r, err := u.open(t, method, target, header, body)
	if err != nil {
		t.Fatal(err)
	}
	r.Body.Close()
}

func (u httpUser) call(t *testing.T, route, body string) (string, error) {
	method, target, _ := strings.Cut(route, " ")
	r, err := u.open(t, method, target, http.Header{"Authorization": {u.token}}, body)
	if err != nil {
		return "", err
	}
	defer r.Body.Close()
	answer, err := io.ReadAll(r.Body)
	return string(answer), err
}

func (u httpUser) must(t *testing.T, route, body string) string {
	t.Helper()
	answer, err := u.call(t, route, body)
	if err != nil {
		t.Fatal(err)
	}
	return answer
}

func (u httpUser) metric(t *testing.T, name string) int64 {
	line := regexp.MustCompile(`(?m)^` + regexp.QuoteMeta(name) + ` (\S+)`).FindStringSubmatch(u.must(t, "GET /metrics", ""))
	if line == nil {
		t.Fatalf("metric %s not found", name)
	}
	value, err := strconv.ParseFloat(line[1], 64)
	if err != nil {
		t.Fatal(err)
	}
	return int64(value)
}
