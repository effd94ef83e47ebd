package overload

import (
	"encoding/base64"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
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
	metrics := harness.FreePort(t)
	m := harness.NewMember(t, "stalled", "--initial-root-password-file="+password,
		"--bcrypt-cost=4", "--unsafe-no-fsync",
		"--log-level=debug", "--enable-pprof", "--listen-metrics-urls=http://"+metrics, "--auth-token-ttl=86400")
	startOnSmallHost(t, m, 2*22<<20+256<<20) // the limit below, for the 22 MiB of seedLargeAnswers
	t.Cleanup(http.DefaultClient.CloseIdleConnections)
	root := harness.LoginHTTP(t, m, "root")
	root.Must(t, "POST /v3/auth/user/add", `{"name":"light","password":"secret"}`)
	root.Must(t, "POST /v3/auth/user/grant", `{"user":"light","role":"root"}`)
	light := harness.LoginHTTP(t, m, "light")
	seedLargeAnswers(t, root)

	limit, goroutines := 2*light.Metric(t, "etcd_mvcc_db_total_size_in_use_in_bytes")+256<<20,
		light.Metric(t, "go_goroutines")
	// Allow some extra goroutines for the probe's connections.
	idle := func() bool { return light.Metric(t, "go_goroutines") < goroutines+50 }
	routes := append(stalledHTTPRoutes(t, m, root), stalledRoute{name: "metrics listener", stall: stallHTTP(metrics, "GET", "/metrics", nil, "")})
	return stalledTarget{pid: m.Cmd.Process.Pid, limit: limit, idle: idle, routes: routes, probe: func() error {
		for _, r := range [][2]string{
			{"POST /v3/kv/put", `{"key":"bGlnaHQ="}`},
			{"GET /v1/services/big/instances/i0", ""},
			{"POST /v3/kv/range", `{"key":"L2JpZy8x"}`},
			{"GET /v1/inspect/keys?prefix=/big/", ""},
		} {
			if _, err := light.Call(t, r[0], r[1]); err != nil {
				return err
			}
		}
		return nil
	}}
}

// seedLargeAnswers stores about 5 MB for each kind of route.
func seedLargeAnswers(t *testing.T, root harness.HTTPUser) {
	value, encode := strings.Repeat("x", 500_000), func(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }
	put := func(key, value string) {
		root.Must(t, "POST /v3/kv/put", fmt.Sprintf(`{"key":%q,"value":%q}`, encode(key), encode(value)))
	}
	var meta []string
	for i := range 60 {
		meta = append(meta, fmt.Sprintf(`"k%d":%q`, i, value[:8000]))
	}
	for i := range 10 {
		put("/big/0", value)
		put(fmt.Sprintf("/big/%d", i), value)
		put(fmt.Sprintf("/long/%d%s", i, value[:200_000]), "")
		root.Must(t, "POST /v1/topics/big", value)
		root.Must(t, fmt.Sprintf("PUT /v1/services/big/instances/i%d", i),
			`{"ttl":86400,"endpoints":[{"addr":"127.0.0.1","port":1}],"meta":{`+strings.Join(meta, ",")+`}}`)
	}
	root.Must(t, "POST /v1/queues/jobs/items", value)
	put("leader/1", value+value)
}

// stalledHTTPRoutes returns a test case for each largeRequest, and test cases with generic clients
// for every route that the member serves.
func stalledHTTPRoutes(t *testing.T, m *harness.Member, user harness.HTTPUser) (routes []stalledRoute) {
	header := func(pairs ...string) http.Header {
		h := http.Header{"Authorization": {user.Token}}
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
		user.RequireAccepted(t, method, path+"?"+r.query, h, r.body)
		add(name, r.quick, stallHTTP(m.Client, method, path+"?"+r.query, h, r.body))
		if strings.HasPrefix(path, "/v3/") {
			add("WebSocket "+path, false, stallHTTP(m.Client, "GET", path, socket, socketFrame(len(r.body))+r.body))
		}
	}

	// In these cases, many clients wait for a change, and one write sends a large value to all of
	// them at once.
	value, events := strings.Repeat("A", 1_000_000), header("Accept", "text/event-stream")
	// The key is "live/1" in base64.
	proclaim := func(t *testing.T) { user.Must(t, "POST /v3/kv/put", `{"key":"bGl2ZS8x","value":"`+value+`"}`) }
	for name, stall := range map[string]func(*testing.T) io.Closer{
		"observers":         stallHTTP(m.Client, "GET", "/v1/elections/live", events, ""),
		"gateway observers": stallHTTP(m.Client, "POST", "/v3/election/observe", header(), `{"name":"bGl2ZQ=="}`),
		"gateway watchers":  stallHTTP(m.Client, "POST", "/v3/watch", header(), `{"create_request":{"key":"bGl2ZS8x"}}`),
	} {
		add(name+" of new values", false, withWrites(stall, proclaim))
	}
	add("subscribers of new messages", false, withWrites(stallHTTP(m.Client, "GET", "/v1/topics/live", events, ""),
		func(t *testing.T) { user.Must(t, "POST /v1/topics/live", value[:500_000]) }))

	partial := `{"value":"` + strings.Repeat("A", 1_000_000)
	upload := header("Content-Length", strconv.Itoa(len(partial)+4), "Content-Type", "application/x-www-form-urlencoded")
	for _, route := range harness.ServedRoutes(t, m, user) {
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
