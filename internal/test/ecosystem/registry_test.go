package ecosystem

import (
	"cmp"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/keyspace/hostrecord"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk/mustertest"
)

// launch starts a third-party program that runs until the test ends.
func launch(t *testing.T, dir string, env []string, command ...string) *program.Process {
	t.Helper()
	p, err := program.Start(program.NewOutput(), dir, env, command[0], command[1:]...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		p.Kill()
		if t.Failed() {
			t.Logf("output of %s:\n%s", command[0], program.Tail(p.Log()))
		}
	})
	return p
}

// fetch returns the body of a GET response, or "" if the server does not respond.
func fetch(t *testing.T, url string) string {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
	if err != nil {
		t.Fatal(err)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		return ""
	}
	defer r.Body.Close()
	b, err := io.ReadAll(r.Body)
	if err != nil {
		return ""
	}
	return string(b)
}

func TestCurlReachesEachRouteOfTheRegistry(t *testing.T) {
	slot.Parallel(t)
	curl := prereq.Program(t, "curl")
	member := mustertest.Start(t, 1).Endpoints()[0]
	var lease, rev, id string
	const one = "/v1/services/web/instances/web-1"
	// Store a lost host and a vanished service to forget.
	for key, value := range map[string][]byte{
		hostrecord.HostKey("h2"):                hostrecord.Encode(hostrecord.Host{Lost: time.Now()}),
		hostrecord.VanishedKey("default", "db"): hostrecord.Encode(hostrecord.Vanished{Since: time.Now()}),
	} {
		body, _ := json.Marshal(map[string][]byte{"key": []byte(key), "value": value})
		if out, err := exec.CommandContext(t.Context(), curl, "--silent", "--fail-with-body", "-d", string(body), member+"/v3/kv/put").CombinedOutput(); err != nil {
			t.Fatalf("put %s: %v, %s", key, err, out)
		}
	}
	tried := map[string]bool{}
	for _, c := range []struct{ route, method, path, body, want string }{
		{"", "PUT", one, `{"endpoints":[{"name":"http","addr":"10.0.0.7","port":8080}],"node":"h1","ttl":60}`, `"renew_every":20`},
		{"/v1/services", "GET", "/v1/services", "", `"service":"web","namespace":"default","instances":1,"serving":1`},
		{"/v1/services/{service}", "GET", "/v1/services/web?min_rev=REV", "", `"id":"web-1"`},
		{"", "GET", one, "", `"addr":"10.0.0.7"`},
		{"", "PUT", one + "/health", `{"status":"warning","reason":"slow"}`, ""},
		{"", "PUT", one + "/drain", `{"for":60,"by":"ann","reason":"new disk"}`, `"by":"ann"`},
		{"", "PUT", one + "/override", `{"weight":7,"by":"ann"}`, `"weight":7`},
		{"", "DELETE", one + "/override", "", ""},
		{"/v1/nodes", "GET", "/v1/nodes", "", `{"node":"h1","instances":1`},
		{"/v1/nodes/{node}/override", "PUT", "/v1/nodes/h1/override", `{"state":"maintenance"}`, `"state":"maintenance"`},
		{"/v1/nodes/{node}/override", "DELETE", "/v1/nodes/h1/override", "", ""},
		{"/v1/nodes/{node}", "DELETE", "/v1/nodes/h2", "", ""},
		{"/v1/services/{service}/vanished", "DELETE", "/v1/services/db/vanished", "", ""},
		{"/v1/heard", "GET", "/v1/heard?service=web&rev=REV", "", `"late":[]`},
		{"/v1/watch", "GET", "/v1/watch?service=web", "", "event: snapshot"},
		{"/v1/sd/prometheus", "GET", "/v1/sd/prometheus?service=web", "", `"targets":["10.0.0.7:8080"]`},
		{"/v1/openapi.json", "GET", "/v1/openapi.json", "", `"openapi": "3.1.0"`},
		{"/v1/leases/{lease}/renew", "POST", "/v1/leases/LEASE/renew", "", `"ttl":60`},
		{"/v1/leases/{lease}/presence", "GET", "/v1/leases/LEASE/presence", "", ": present"},
		{"", "DELETE", one, "", ""},
		{"/v1/leases/{lease}", "DELETE", "/v1/leases/LEASE", "", ""},
		{"", "GET", "/v1/datacenters", "", `"datacenters"`},
		{"", "POST", "/v3/kv/put", `{"key":"YQ==","value":"MQ=="}`, `"revision"`},
		{"", "POST", "/v3/kv/range", `{"key":"YQ=="}`, `"value":"MQ=="`},
		{"", "POST", "/v3/kv/txn", `{}`, `"succeeded":true`},
		{"", "POST", "/v3/kv/deleterange", `{"key":"YQ=="}`, `"deleted":"1"`},
		{"", "POST", "/v3/watch", `{"create_request":{"key":"YQ=="}}`, `"created":true`},
		{"", "POST", "/v1/console/codes", "", `{}`},
		{"", "POST", "/v1/console/login", `{"code":"unknown"}`, `{"error":"the login URL has expired`},
		{"", "POST", "/v1/console/import/preview?prefix=shop/", `[{"key":"shop/a","value":"MQ=="}]`, `"created":1`},
		{"", "POST", "/v1/console/import?prefix=shop/&rev=1", `[{"key":"shop/a","value":"MQ=="}]`, `"remaining":0`},
		{"", "GET", "/v1/console/export?prefix=shop/", "", `"shop/a" = "1"`},
		{"", "POST", "/v1/console/undo/preview?prefix=shop/&to=1", "", `"deleted":1`},
		{"", "POST", "/v1/console/undo?prefix=shop/&to=1&rev=1", "", `"remaining":0`},
		{"", "POST", "/v1/locks/{name}", "", `"token"`},
		{"", "POST", "/v1/locks/{name}/renew?lease=LEASE", "", `"ttl":30`},
		{"", "GET", "/v1/locks/{name}", "", `"token"`},
		{"", "DELETE", "/v1/locks/{name}?lease=LEASE", "", ""},
		{"", "POST", "/v1/semaphores/{name}?limit=2", "", `"token"`},
		{"", "POST", "/v1/semaphores/{name}/renew?lease=LEASE", "", `"ttl":30`},
		{"", "DELETE", "/v1/semaphores/{name}?lease=LEASE", "", ""},
		{"", "POST", "/v1/elections/{name}", "ann", `"token"`},
		{"", "POST", "/v1/elections/{name}/renew?lease=LEASE", "", `"ttl":30`},
		{"", "PUT", "/v1/elections/{name}?lease=LEASE", "bob", ""},
		{"", "GET", "/v1/elections/{name}", "", `"value":"bob"`},
		{"", "DELETE", "/v1/elections/{name}?lease=LEASE", "", ""},
		{"", "POST", "/v1/queues/{name}/items", "job", `"id"`},
		{"", "GET", "/v1/queues/{name}", "", `"ready":1`},
		{"", "POST", "/v1/queues/{name}/claim", "", `"attempt":1`},
		{"", "POST", "/v1/queues/{name}/items/{id}/renew?lease=LEASE", "", `"ttl":30`},
		{"", "POST", "/v1/queues/{name}/items/{id}/nack?lease=LEASE", "", ""},
		{"", "POST", "/v1/queues/{name}/claim", "", `"attempt":2`},
		{"", "POST", "/v1/queues/{name}/items/{id}/ack?lease=LEASE", "", ""},
		{"", "POST", "/v1/queues/{name}/items/{id}/expedite", "", `"changed":false`},
		{"", "POST", "/v1/queues/{name}/items/{id}/cancel", "", `"changed":false`},
		{"", "PUT", "/v1/queues/{name}/pause?by=ann", "", `"by":"ann"`},
		{"", "DELETE", "/v1/queues/{name}/pause", "", ""},
		{"", "GET", "/v1/queues/{name}/items", "", `"items":[]`},
		{"", "GET", "/v1/queues/{name}/dead", "", `"items":[]`},
		{"", "POST", "/v1/queues/{name}/dead/retry", `{"all":true}`, `"retried":0`},
		{"", "POST", "/v1/topics/{name}", "42", `"seq":1`},
		{"", "GET", "/v1/topics/{name}?from=oldest", "", `event: subscribed`},
		{"", "PUT", "/v1/topics/{name}/cursors/{cursor}?id=2-1", "", ""},
		{"", "POST", "/v1/topics/{name}/cursors/{cursor}/seek?to=1", "", `"next":1`},
		{"", "POST", "/v1/topics/{name}/cursors/{cursor}/failure?id=2-1&reason=bad", "", ""},
		{"", "POST", "/v1/topics/{name}/cursors/{cursor}/skip?seq=1", "", `"next":2`},
		{"", "POST", "/v1/topics/{name}/trim?keep=0", "", `"deleted":1`},
	} {
		if c.route == "" {
			c.route, _, _ = strings.Cut(strings.Replace(c.path, one, "/v1/services/{service}/instances/{id}", 1), "?")
		}
		tried[c.method+" "+c.route] = true
		path := strings.NewReplacer("LEASE", lease, "REV", rev, "{id}", id, "{cursor}", "billing",
			"{name}", "my-"+strings.Split(c.path, "/")[2]).Replace(c.path)
		stream := strings.HasPrefix(c.want, "event:") || c.path == "/v3/watch" || c.want == ": present"
		args := []string{"--silent", "--show-error", "--fail-with-body", "--max-time", "20", "-X", c.method, member + path}
		if c.body != "" {
			args = append(args, "-d", c.body)
		}
		if stream {
			args = append(args, "--no-buffer", "--max-time", "1") // the stream never ends
		}
		out, err := exec.CommandContext(t.Context(), curl, args...).CombinedOutput()
		if refused := strings.HasPrefix(c.want, `{"error"`); err != nil && !stream && !refused || !strings.Contains(string(out), c.want) {
			t.Errorf("%s %s: %v, %s\n\twant …%s…", c.method, c.path, err, out, c.want)
		}
		if m := regexp.MustCompile(`"lease":"(\w+)".*"rev":(\d+)`).FindSubmatch(out); m != nil {
			lease, rev = string(m[1]), string(m[2])
		}
		var held struct{ Token, Lease, ID string }
		if c.method == "POST" && json.Unmarshal(out, &held) == nil && held.Token != "" {
			lease, id = held.Lease, cmp.Or(held.ID, id)
		}
	}
	var doc struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal([]byte(fetch(t, member+"/v1/openapi.json")), &doc); err != nil {
		t.Fatal(err)
	}
	for path, methods := range doc.Paths {
		for method := range methods {
			if r := strings.ToUpper(method) + " " + path; !tried[r] {
				t.Errorf("%s was not tested", r)
			}
		}
	}
}

// oapi-codegen generates a strictly typed client from the OpenAPI document, and a test program uses
// it.
func TestAGeneratedClientSpeaksToTheRegistry(t *testing.T) {
	requireAll(t) // building the generator is slow
	member, dir := mustertest.Start(t, 1).Endpoints()[0], t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/openapi")); err != nil {
		t.Fatal(err)
	}
	write(t, dir, "openapi.json", fetch(t, member+"/v1/openapi.json"))
	var said []byte
	for _, args := range [][]string{{"tool", "oapi-codegen", "-generate=types,client", "-package=main", "-o=client.go", "openapi.json"}, {"run", ".", member}} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		// Keep stderr separate, because go prints download progress there.
		var stderr strings.Builder
		cmd.Dir, cmd.Stderr = dir, &stderr
		var err error
		if said, err = cmd.Output(); err != nil {
			t.Fatalf("go %v: %v\n%s%s", args, err, said, &stderr)
		}
	}
	if want := "one DRAINING 0 ann\nlate: []\ninstance default/web/two is not registered: register it with PUT\n"; string(said) != want {
		t.Errorf("output = %q, want %q", said, want)
	}
}

// A browser's EventSource reconnects automatically and sends the last event ID it received.
func TestChromiumsEventSourceFollowsAServiceOverARestart(t *testing.T) {
	slot.Parallel(t)
	chromium := prereq.Program(t, "chromium")
	seen := make(chan string, 100)
	var member string
	site := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.Method == http.MethodPost {
			b, _ := io.ReadAll(q.Body)
			seen <- string(b)
			return
		}
		w.Header().Set("Content-Type", "text/html")
		fmt.Fprintf(w, `<script>
			const events = new EventSource(%q)
			for (const name of ['snapshot', 'change'])
				events.addEventListener(name, (e) => fetch('/', { method: 'POST', body: name + ' ' + e.data }))
		</script>`, member+"/v1/services/web")
	}))
	defer site.Close()
	cluster := mustertest.Start(t, 1, "--cors="+site.URL)
	member = cluster.Endpoints()[0]
	register := func(id string) {
		t.Helper()
		q, err := http.NewRequestWithContext(t.Context(), http.MethodPut, member+"/v1/services/web/instances/"+id, strings.NewReader(`{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`))
		if err != nil {
			t.Fatal(err)
		}
		r, err := http.DefaultClient.Do(q)
		if err != nil || r.StatusCode != http.StatusOK {
			t.Fatalf("register %s: %v, %v", id, r, err)
		}
		r.Body.Close()
	}
	want := func(event, text string) {
		t.Helper()
		select {
		case got := <-seen:
			if !strings.HasPrefix(got, event) || !strings.Contains(got, text) {
				t.Fatalf("the page saw %s, want a %s with %s", got, event, text)
			}
		case <-time.After(3 * startTimeout):
			t.Fatalf("the browser page did not receive %s", event)
		}
	}
	register("a")
	launch(t, t.TempDir(), []string{"HOME=" + t.TempDir()}, chromium, "--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage",
		"--user-data-dir="+t.TempDir(), "--remote-debugging-port=0", site.URL)
	want("snapshot", `"id":"a"`)
	register("b")
	want("change", `"id":"b"`)
	cluster.Kill(0)
	cluster.Restart(0)
	eventually(t, "the member serves again", func() bool { return strings.Contains(fetch(t, member+"/v1/services"), "web") })
	register("c")
	want("change", `"id":"c"`)
}

// The helpers in docs/reference/http.md must also handle responses without a body.
func TestDocumentedHelpersAcceptEmptyResponse(t *testing.T) {
	slot.Parallel(t)
	member, dir := mustertest.Start(t, 1).Endpoints()[0], t.TempDir()
	for _, l := range []struct{ language, program, file, end, call string }{
		{"python", "python3", "hello.py", "def announce", `print(muster("DELETE", "/v1/services/web/instances/one"))`},
		{"js", "node", "hello.js", "// Keeps the instance registered", `muster('DELETE', '/v1/services/web/instances/one').then((answer) => console.log(answer))`},
		{
			"java", "java", "Hello.java", "    public static void main",
			`    public static void main(String[] args) throws Exception { System.out.println(muster("DELETE", "/v1/services/web/instances/one", "").statusCode()); }}`,
		},
	} {
		prereq.Programs(t, l.program)
		helper, _, found := strings.Cut(codeBlock(t, l.language), l.end)
		if !found {
			t.Fatalf("%s does not contain %q", l.file, l.end)
		}
		cmd := exec.CommandContext(t.Context(), l.program, write(t, dir, l.file, helper+l.call))
		cmd.Env = append(cmd.Environ(), "MUSTER="+member)
		want := map[string]string{"python": "None", "js": "null", "java": "204"}[l.language]
		if out, err := cmd.CombinedOutput(); err != nil || strings.TrimSpace(string(out)) != want {
			t.Errorf("%s: %v, %s", l.file, err, out)
		}
	}
}

// codeBlock returns the first code block in the given language in docs/reference/http.md, or the
// example in that language to which the page links.
func codeBlock(t *testing.T, language string) string {
	t.Helper()
	file, linked := map[string]string{"js": "hello.js", "java": "Hello.java"}[language]
	if !linked {
		return codeBlockIn(t, "reference/http.md", language)
	}
	text, err := os.ReadFile("../../../examples/http-registry/" + file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func codeBlockIn(t *testing.T, page, language string) string {
	t.Helper()
	all, err := os.ReadFile("../../../docs/" + page)
	if err != nil {
		t.Fatal(err)
	}
	_, text, found := strings.Cut(string(all), "```"+language+"\n")
	if !found {
		t.Fatalf("docs/%s has no block of %s", page, language)
	}
	text, _, _ = strings.Cut(text, "```")
	return text
}

// The programs in docs/reference/http.md run unmodified, register themselves and find each other.
// Debian's Prometheus scrapes them with the configuration from that page.
func TestDocumentedServicesFindEachOtherAndAreScraped(t *testing.T) {
	slot.Parallel(t)
	prometheus := prereq.Program(t, "prometheus")
	member := mustertest.Start(t, 1).Endpoints()[0]
	var services []string
	for _, l := range []struct{ language, program, file string }{{"python", "python3", "hello.py"}, {"js", "node", "hello.js"}, {"java", "java", "Hello.java"}} {
		prereq.Programs(t, l.program)
		dir := t.TempDir()
		launch(t, dir, []string{"MUSTER=" + member, "HOME=" + os.Getenv("HOME")}, l.program, write(t, dir, l.file, codeBlock(t, l.language)))
		services = append(services, strings.TrimSuffix(l.program, "3")+"-hello")
	}
	for _, name := range services {
		eventually(t, name+" has found the others", func() bool {
			m := regexp.MustCompile(`"addr":"([^"]+)","port":(\d+)`).FindStringSubmatch(fetch(t, member+"/v1/services/"+name))
			return m != nil && strings.Count(fetch(t, "http://"+m[1]+":"+m[2]), "127.0.0.1:") == len(services)-1
		})
	}

	dir, listen := t.TempDir(), cluster.FreeAddr(t)
	config := strings.Replace(codeBlock(t, "yaml"), "http://127.0.0.1:2379/", member+"/", 1)
	launch(t, dir, nil, prometheus, "--config.file="+write(t, dir, "prometheus.yml", "global: {scrape_interval: 1s}\n"+config),
		"--storage.tsdb.path="+dir, "--web.listen-address="+listen)
	for _, name := range services {
		eventually(t, name+" is scraped", func() bool {
			return strings.Contains(fetch(t, "http://"+listen+`/api/v1/query?query=hello_requests_total{service="`+name+`"}`), `"instance":"one"`)
		})
	}
}
