package services

import (
	"bufio"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// events reads a stream of server-sent events, each with a name, data and ID.
type events struct {
	body  *http.Response
	lines *bufio.Scanner
	id    string
}

func followEvents(t *testing.T, a harness.RegistryAPI, path, lastID string) *events {
	t.Helper()
	q, err := http.NewRequestWithContext(harness.WatchContext(t), http.MethodGet, string(a)+path, nil)
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Accept", "text/event-stream")
	if lastID != "" {
		q.Header.Set("Last-Event-ID", lastID)
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil || r.StatusCode != http.StatusOK {
		t.Fatalf("%s: %v, %v", path, r, err)
	}
	t.Cleanup(func() { r.Body.Close() })
	return &events{body: r, lines: bufio.NewScanner(r.Body)}
}

// next returns the name and data of the next event, skipping bookmarks.
func (e *events) next(t *testing.T) (name, data string) {
	t.Helper()
	stop := time.AfterFunc(harness.WaitTimeout, func() { e.body.Body.Close() })
	defer stop.Stop()
	for e.lines.Scan() {
		field, value, _ := strings.Cut(e.lines.Text(), ": ")
		switch {
		case field == "event":
			name = value
		case field == "data":
			data = value
		case field == "id":
			e.id = value
		case field == "" && data != "" && name != "bookmark":
			return name, data
		}
	}
	t.Fatalf("the stream has ended: %v", e.lines.Err())
	return "", ""
}

func (e *events) want(t *testing.T, name string, texts ...string) {
	t.Helper()
	got, data := e.next(t)
	if got != name || slices.ContainsFunc(texts, func(s string) bool { return !strings.Contains(data, s) }) {
		t.Fatalf("event %s %s\n\twant %s …%s…", got, data, name, strings.Join(texts, "…"))
	}
}

func TestEveryRegistryRouteWorksOverPlainHTTP(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	a := harness.RegistryOf(c.Members[0])
	g := a.Register(t, "web/instances/web-1",
		`{"endpoints":[{"name":"http","addr":"10.0.0.7","port":8080},`+
			`{"name":"metrics","addr":"10.0.0.7","port":9100}],"ttl":30,"tags":["v2"],"zone":"a"}`)
	if g.TTL != 30 || g.RenewEvery != 10 {
		t.Errorf("unexpected registration %+v", g)
	}
	two := a.Register(t, "web/instances/web-2",
		fmt.Sprintf(`{"endpoints":[{"name":"http","addr":"10.0.0.8","port":8080}],"lease":%q}`, g.Lease))
	now := fmt.Sprintf("?min_rev=%d", two.Rev)

	a.Want(t, 200, "GET", "/v1/services"+now, "", `"service":"web","namespace":"default","instances":2,"serving":2`)
	a.Want(t, 200, "GET", "/v1/services/web"+now, "", `"id":"web-1"`, `"port":8080`, `"id":"web-2"`)
	a.Want(t, 200, "GET", "/v1/services/web.shop"+now, "", `"instances":[]`)
	if got := a.Want(t, 200, "GET", "/v1/services/web"+now+"&tag=v2&zone=a", ""); strings.Contains(got, "web-2") {
		t.Errorf("filtering by tag and zone returned %s", got)
	}
	a.Want(t, 200, "GET", "/v1/services/web/instances/web-1"+now, "", `"status":"PASSING"`, `"tags":["v2"]`)
	a.Want(t, 200, "GET", "/v1/sd/prometheus?service=web", "", `"targets":["10.0.0.7:9100"]`,
		`"__meta_muster_tags":",v2,"`, `"targets":["10.0.0.8:8080"]`)
	a.Want(t, 200, "GET", "/v1/openapi.json", "", `"/v1/services/{service}/instances/{id}"`)

	// A failing instance disappears from lookups and DNS, and returns when it passes again.
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 2)
	a.Want(t, 204, "PUT", "/v1/services/web/instances/web-2/health", `{"status":"critical","reason":"no database"}`)
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 1)
	if got := a.Want(t, 200, "GET", "/v1/services/web", ""); strings.Contains(got, "web-2") {
		t.Errorf("a failed instance is served: %s", got)
	}
	a.Want(t, 200, "GET", "/v1/services/web?status=any", "",
		`"status":"CRITICAL","serving":false,"reason":"no database"`)
	a.Want(t, 204, "PUT", "/v1/services/web/instances/web-2/health", `{"status":"passing"}`)
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 2)

	a.Want(t, 200, "POST", "/v1/leases/"+g.Lease+"/renew", "", `"renew_every":10`)
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/web-2", "")
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/web-2", "")
	a.Want(t, 204, "DELETE", "/v1/leases/"+g.Lease, "")
	harness.AwaitAnswer(t, c.Members[0].DNS, harness.WebName, 0)
	a.Want(t, 404, "POST", "/v1/leases/"+g.Lease+"/renew", "", "register again")

	// An invalid request is rejected with a remedy and leaves no lease behind.
	a.Want(t, 404, "GET", "/v1/services/web/instances/web-1", "", "register it with PUT")
	a.Want(t, 400, "PUT", "/v1/services/web/instances/web-1", `{"endpoint":[]}`, `unknown field \"endpoint\"`)
	a.Want(t, 400, "PUT", "/v1/services/web/instances/web-1", `{"endpoints":[{"addr":"0.0.0.0","port":1}]}`,
		"use the address that clients connect to")
	a.Want(t, 400, "PUT", "/v1/services/we_b/instances/web-1", `{}`, "not a DNS label")
	a.Want(t, 400, "GET", "/v1/watch", "", "specify 1 to")
	r, err := harness.Connect(t, c.Members[0].Client).Leases(harness.Within(t, harness.WaitTimeout))
	if err != nil || len(r.Leases) != 0 {
		t.Errorf("%d leases left behind: %v", len(r.Leases), err)
	}

	// An instance that a registrar manages cannot be changed over HTTP.
	harness.StartSidecar(t, c, "api", "--port=http=8080")
	harness.AwaitAnswer(t, c.Members[0].DNS, "api.default.svc.muster.internal.", 1)
	for _, q := range [][3]string{
		{"PUT", "", `{"endpoints":[{"addr":"10.0.0.7","port":1}]}`}, {"DELETE", "", ""}, {"PUT", "/health", `{"status":"critical"}`},
	} {
		a.Want(t, 409, q[0], "/v1/services/api/instances/api-1"+q[1], q[2], "registrar")
	}
}

func TestStreamResumesAfterRestart(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	a := harness.RegistryOf(m)
	one := func(port int) string {
		return fmt.Sprintf(`{"endpoints":[{"addr":"10.0.0.7","port":%d}],"ttl":3600}`, port)
	}
	s := followEvents(t, a, "/v1/services/web", "")
	s.want(t, "snapshot", `"instances":[]`)
	a.Register(t, "web/instances/a", one(1))
	s.want(t, "change", `"changed":[{"id":"a"`)
	a.Register(t, "web/instances/b", one(1))
	s.want(t, "change", `"changed":[{"id":"b"`)
	a.Register(t, "other/instances/x", one(1)) // must not produce an event on this stream
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/b", "")
	s.want(t, "change", `"removed":["b"]`)

	// The restarted member has no memory of removals, so it must find the missed changes in the
	// store's history.
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/a", "")
	a.Register(t, "web/instances/c", one(1))
	m.Stop(t)
	m.Start(t)
	back := followEvents(t, a, "/v1/services/web", s.id)
	back.want(t, "change", `"changed":[{"id":"c"`, `"removed":["a"]`)
	a.Register(t, "web/instances/c", one(2))
	back.want(t, "change", `"changed":[{"id":"c"`, `"port":2`)

	// One stream can carry several services, with one sequence of event IDs. No event is repeated.
	both := followEvents(t, a, "/v1/watch?service=web&service=other", back.id)
	a.Register(t, "other/instances/y", one(1))
	both.want(t, "change", `"service":"other"`, `"changed":[{"id":"y"`)
}

// A client that resumes from a compacted revision must not silently stop receiving events.
func TestStreamResumesFromCompactedRevision(t *testing.T) {
	slot.Parallel(t)
	m := harness.StartCluster(t, 1).Members[0]
	a := harness.RegistryOf(m)
	const one = `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`
	a.Register(t, "web/instances/a", one)
	s := followEvents(t, a, "/v1/services/web?min_rev=1", "")
	s.want(t, "snapshot", `"id":"a"`)
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/a", "")
	last := a.Register(t, "web/instances/c", one)
	m.Stop(t) // also discards the member's in-memory history
	m.Start(t)
	if _, err := harness.Connect(t, m.Client).Compact(harness.Within(t, harness.WaitTimeout), last.Rev); err != nil {
		t.Fatal(err)
	}
	back := followEvents(t, a, "/v1/services/web", s.id)
	back.want(t, "snapshot", `"reset":true`, `"instances":[{"id":"c"`)
	a.Register(t, "web/instances/d", one)
	back.want(t, "change", `"id":"d"`)
}

// Restarting the agent must not undo a change to an instance's state that was made in the store,
// and restarting the store must not undo a change made in the agent. That would happen if the agent
// and the store both defined the same state.
func TestRestartsDoNotUndoInstanceStateChanges(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 1)
	m := c.Members[0]
	a := harness.RegistryOf(m)
	ctl := func(want string, args ...string) {
		t.Helper()
		r := harness.RunProgram(t, nil, "", harness.Muster,
			append([]string{"ctl", "--endpoints=" + m.Client, "service"}, args...)...)
		if r.Code != 0 || !strings.Contains(r.Stdout, want) {
			t.Fatalf("service %v: exit code %d, %s%s\n\twant …%s…", args, r.Code, r.Stdout, r.Stderr, want)
		}
	}
	agent := harness.StartSidecar(t, c, "web", "--port=http=8080")
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	ctl("web/web-1: drain until ", "drain", "web/web-1", "--for=1h", "--by=ann", "--reason=new disk")
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 0)

	agent.Kill()
	status := func(want string) {
		t.Helper()
		harness.Eventually(t, "the instance is "+want, func() bool {
			_, body := a.Do(t, "GET", "/v1/services/web/instances/web-1", "")
			return strings.Contains(body, want)
		})
	}
	status("not registered")
	agent = harness.StartSidecar(t, c, "web", "--port=http=8080", "--ttl=5m") // outlasts the test
	status(`"status":"DRAINING","serving":false,"reason":"new disk"`)
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 0)
	ctl("by ann: new disk", "show", "web")

	ctl("resumed", "resume", "web/web-1", "--by=bob")
	ctl(`"notes":{"web-1":{"did":"resume","by":"bob","at_unix_ms":`, "show", "web", "-w=json")
	harness.AwaitAnswer(t, m.DNS, harness.WebName, 1)
	ctl("weight 7 until", "weight", "web/web-1", "--to=7")
	status(`"serving":true,"endpoints":[{"name":"http","proto":"tcp","addr":"127.0.0.1","port":8080}],"node"`)
	status(`"weight":7`)

	// Set overrides over HTTP, each with an expiry.
	a.Want(t, 200, "PUT", "/v1/services/web/instances/web-1/override", `{"state":"maintenance","for":2}`,
		`"state":"maintenance","until":`, `"by":"127.0.0.1"`)
	status("MAINTENANCE")
	status("PASSING")
	a.Want(t, 200, "PUT", "/v1/services/web/instances/web-1/drain", "", `"state":"drain"`)
	status("DRAINING")
	a.Want(t, 204, "DELETE", "/v1/services/web/instances/web-1/override", "")
	status("PASSING")
	a.Want(t, 404, "PUT", "/v1/services/web/instances/web-9/drain", "", "not registered")
	a.Want(t, 400, "PUT", "/v1/services/web/instances/web-1/override", `{}`, "specify drain, maintenance or a weight")
	if r, err := harness.Connect(t, m.Client).Leases(harness.Within(t, harness.WaitTimeout)); err != nil ||
		len(r.Leases) != 2 {
		t.Errorf("%d leases, want the agent's and the one that records who ended the last override: %v", len(r.Leases), err)
	}
	agent.Kill()
	ctl("deregistered", "deregister", "web/web-1", "--by=ann", "--reason=its host is gone")
	if r := harness.RunProgram(t, nil, "", harness.Muster, "ctl", "--endpoints="+m.Client, "service",
		"show", "web"); r.Code == 0 ||
		!strings.Contains(r.Stderr, "web-1 was deregistered") ||
		!strings.Contains(r.Stderr, " by ann: its host is gone") {
		t.Errorf("for a missing instance: exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

func TestDrainWaitReturnsAfterPropagation(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	a := harness.RegistryOf(c.Members[0])
	ctl := func(args ...string) harness.Result {
		t.Helper()
		return harness.RunProgram(t, nil, "", harness.Muster,
			append([]string{"ctl", "--endpoints=" + c.Members[0].Client}, args...)...)
	}
	for i := range 3 {
		a.Register(t, fmt.Sprintf("web.shop/instances/web-%d", i),
			`{"endpoints":[{"addr":"10.0.0.7","port":1}],"node":"h1","ttl":3600}`)
	}
	if r := ctl("service", "set", "web.shop", "--dns-ttl=1", "--protect-threshold=0.2", "--by=ann",
		"--reason=try"); r.Code != 0 {
		t.Fatalf("set: %s%s", r.Stdout, r.Stderr)
	}
	if r := ctl("service", "show", "web", "--namespace=shop", "-w=json"); !strings.Contains(r.Stdout,
		`"protect_threshold":0.2`) || !strings.Contains(r.Stdout, `"by":"ann","reason":"try"`) {
		t.Errorf("show: %s%s", r.Stdout, r.Stderr)
	}
	follower := followEvents(t, harness.RegistryOf(c.Members[2]), "/v1/services/web.shop", "")
	follower.want(t, "snapshot", `"id":"web-2"`)
	const name = "web.shop.svc.muster.internal."
	began := time.Now()
	if r := ctl("service", "drain", "web.shop/web-1", "--wait"); r.Code != 0 || time.Since(began) < 5*time.Second {
		t.Fatalf("drain: after %v %s%s, want the default TTL's 5 s as that was handed out",
			time.Since(began), r.Stdout, r.Stderr)
	}
	for _, m := range c.Members {
		if records, _ := harness.QuerySRV(m.DNS, name); records != 2 {
			t.Errorf("%s has %d records after the wait, want 2", m.DNS, records)
		}
	}
	follower.want(t, "change", `"removed":["web-1"]`)

	// Draining a node affects all its instances and preserves per-instance overrides.
	if r := ctl("node", "drain", "h1", "--maintenance", "--reason=new kernel"); r.Code != 0 {
		t.Fatalf("node drain: %s%s", r.Stdout, r.Stderr)
	}
	harness.Eventually(t, "all are in maintenance", func() bool {
		return statuses(t, a, "web.shop")["MAINTENANCE"] == 3
	})
	if r := ctl("service", "show", "web.shop"); strings.Count(r.Stdout, "node h1: new kernel") != 3 {
		t.Errorf("show: %s%s", r.Stdout, r.Stderr)
	}
	if r := ctl("node", "list"); r.Stdout != "h1, 0, 3\n" {
		t.Errorf("node list: %q%s", r.Stdout, r.Stderr)
	}
	ctl("node", "resume", "h1")
	harness.Eventually(t, "one is still drained", func() bool {
		s := statuses(t, a, "web.shop")
		return s["DRAINING"] == 1 && s["PASSING"] == 2
	})

	c.Members[1].Kill()
	r := ctl("service", "drain", "web.shop/web-2", "--wait=1s")
	if r.Code == 0 || !strings.Contains(r.Stderr, "has not yet reached member "+c.Members[1].Name) {
		t.Errorf("with a member stopped: exit code %d, %s%s", r.Code, r.Stdout, r.Stderr)
	}
}

// An acknowledged write must appear in the first snapshot of any later stream, on any member.
func TestFirstSnapshotIncludesAcknowledgedWrites(t *testing.T) {
	slot.Parallel(t)
	c := harness.StartCluster(t, 3)
	a := harness.RegistryOf(c.Members[0])
	for i := range 12 {
		a.Register(t, fmt.Sprintf("web/instances/n%d", i), `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`)
		s := followEvents(t, harness.RegistryOf(c.Members[i%3]), "/v1/services/web", "")
		s.want(t, "snapshot", fmt.Sprintf(`"id":"n%d"`, i))
		s.body.Body.Close()
	}
	a.Want(t, 400, "GET", "/v1/watch?service=web&min_rev=x", "", "not a revision")
}

// A browser's EventSource reconnects after a broken connection or an ended stream, but gives up
// permanently on any status other than 200.
func TestEventSourceReconnectsDuringSlowStart(t *testing.T) {
	slot.Parallel(t)
	const site = "https://console.example"
	c := harness.StartCluster(t, 3, "--cors="+site)
	m := c.Members[0]
	a := harness.RegistryOf(m)
	s := followEvents(t, a, "/v1/services/web", "")
	s.want(t, "snapshot", `"instances":[]`)
	a.Register(t, "web/instances/a", `{"endpoints":[{"addr":"10.0.0.7","port":1}],"ttl":3600}`)
	for _, m := range c.Members {
		m.Stop(t)
	}
	m.Launch(t)
	for others := c.Members[1:]; ; {
		q, err := http.NewRequestWithContext(harness.Within(t, harness.WaitTimeout), http.MethodGet,
			string(a)+"/v1/services/web", nil)
		if err != nil {
			t.Fatal(err)
		}
		q.Header.Set("Accept", "text/event-stream")
		q.Header.Set("Last-Event-ID", s.id)
		q.Header.Set("Origin", site)
		r, err := http.DefaultClient.Do(q)
		if err != nil {
			if q.Context().Err() != nil {
				t.Fatal(err)
			}
			continue // the member is not listening yet
		}
		if form := r.Header.Get("Content-Type"); r.StatusCode != http.StatusOK || form != "text/event-stream" || r.Header.Get("Access-Control-Allow-Origin") != site {
			t.Fatalf("a starting member responded %s with %v", r.Status, r.Header)
		}
		lines := bufio.NewScanner(r.Body)
		for lines.Scan() && !strings.Contains(lines.Text(), `"changed":[{"id":"a"`) {
		}
		told := lines.Text() != ""
		r.Body.Close()
		if told {
			return
		}
		// The member responded without a quorum, so the others can start now.
		for _, o := range others {
			o.Launch(t)
		}
		others = nil
	}
}
