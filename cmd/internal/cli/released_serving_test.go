package cli

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/common/expfmt"
	"github.com/prometheus/common/model"

	"github.com/musterhq/muster/internal/test/compat"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/sdk/mustertest"
)

// The serving type holds a running member, and collects the routes, fields and metrics that appear
// in the member's responses.
type serving struct {
	program       string
	endpoint      string
	http, metrics compat.Offer
	refused       [][2]string // failed requests and their responses
}

// TestReleasedAnswersStay sends every request that the previous release supported to a real
// member, registrar and DNS server.
func TestReleasedAnswersStay(t *testing.T) {
	// MUSTER_TEST_SERVER may name the binary of an earlier release, in order to record its API.
	if os.Getenv("MUSTER_TEST_SERVER") == "" {
		self, err := os.Executable()
		if err != nil {
			t.Fatal(err)
		}
		t.Setenv("MUSTER_TEST_SERVER", `"`+self+`" server --dns-listen=`)
		t.Setenv(asProgram, "1")
	}
	s := &serving{program: cluster.ServerCommand(t)[0], http: compat.Offer{}, metrics: compat.Offer{}}
	s.endpoint = mustertest.Start(t, 1).Endpoints()[0]
	requests, err := os.ReadFile("testdata/released-requests.txt")
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(requests)) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		method, rest, _ := strings.Cut(line, " ")
		path, body, _ := strings.Cut(rest, " ")
		s.probe(t, "", s.endpoint, method, path, body)
	}
	s.probe(t, "", s.endpoint, "GET", "/metrics", "")

	api, metrics := cluster.FreeAddr(t), cluster.FreeAddr(t)
	await := s.start(t, "registrar", "run", "--endpoints", s.endpoint, "--node=h1", "--name=web", "--port=http=80", "--check=ttl:10m", "--drain-delay=0s", "--api-http", api, "--", "sleep", "1000")
	await("PUT", "http://"+api+"/v1/pass/h1-web/ttl")
	await("GET", "http://"+api+"/ready")
	s.probe(t, "muster registrar: ", "http://"+api, "PUT", "/v1/pass/h1-web/ttl", "")
	s.probe(t, "muster registrar: ", "http://"+api, "GET", "/v1/status", "")
	await = s.start(t, "dns", "--endpoints", s.endpoint, "--listen=127.0.0.1:0", "--metrics-listen", metrics)
	await("GET", "http://"+metrics+"/readyz")
	s.probe(t, "muster dns: ", "http://"+metrics, "GET", "/metrics", "")
	s.probeAgent(t)

	t.Run("HTTP", func(t *testing.T) {
		var served map[string]bool
		// Skip the check against the list of released routes while the API of a new release is
		// being recorded, because the list is incomplete then.
		if compat.Recording() == "" {
			served = compat.Names(t, compat.HTTP, "")
		}
		for _, r := range s.refused {
			if served[r[0]] {
				t.Errorf("%s fails, but the previous release served it: %s.\n\t%s", r[0], compat.HTTP.Breaks, r[1])
			}
		}
		// if a write failed, later responses differ, so comparing them is pointless
		if !t.Failed() {
			compat.Hold(t, compat.HTTP, s.http, nil)
		}
	})
	t.Run("metrics", func(t *testing.T) { compat.Hold(t, compat.Metrics, s.metrics, nil) })
	t.Run("documented metrics", func(t *testing.T) { checkScrapedMetrics(t, s.metrics) })
}

// probeAgent records the routes and metrics that only an agent serves.
func (s *serving) probeAgent(t *testing.T) {
	t.Helper()
	const who = "muster agent: "
	api, consul := cluster.FreeAddr(t), cluster.FreeAddr(t)
	await := s.start(t, "agent", "--endpoints", s.endpoint, "--data-dir", t.TempDir(), "--node-name=h2", "--node-addr=10.0.0.2",
		"--http-listen", api, "--consul-listen", consul, "--dns-listen=127.0.0.1:0", "--etcd-listen=127.0.0.1:0", "--etcd-prefixes=config/")
	api, consul = "http://"+api, "http://"+consul
	await("GET", api+"/readyz")
	s.probe(t, who, api, "PUT", "/v1/agent/services/mailer", `{"ports": {"smtp": 25}, "tags": ["v1"], "checks": [{"ttl": "5m"}]}`)
	s.probe(t, who, api, "PUT", "/v1/agent/services/mailer/checks/ttl", "")
	s.probe(t, who, consul, "PUT", "/v1/kv/config/a", "1")
	await("GET", api+"/v1/services/mailer/instances/h2-mailer")
	s.probe(t, who, api, "GET", "/v1/agent/services", "")
	for _, path := range []string{"agent/services", "agent/checks", "catalog/service/mailer", "health/service/mailer", "kv/config/a"} {
		s.probe(t, who+"Consul: ", consul, "GET", "/v1/"+path, "")
	}
	s.probe(t, who, api, "GET", "/metrics", "")
}

// start runs another muster command until the test ends. The returned function repeats an HTTP
// request until it succeeds.
func (s *serving) start(t *testing.T, args ...string) (await func(method, url string)) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	cmd := exec.CommandContext(ctx, s.program, args...)
	var output strings.Builder
	cmd.Stderr = &output
	// Use SIGTERM, so that the process can stop its own child first.
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(syscall.SIGTERM) }, 10*time.Second
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		defer cancel()
		_ = cmd.Wait() // the test kills the process; any other failure shows in the process's log
	}()
	t.Cleanup(func() {
		cancel()
		<-ended
	})
	return func(method, url string) {
		t.Helper()
		err := cluster.Poll(ctx, time.Minute, 20*time.Millisecond, func() error {
			q, err := http.NewRequestWithContext(ctx, method, url, nil)
			if err != nil {
				t.Fatal(err)
			}
			a, err := http.DefaultClient.Do(q)
			if err != nil {
				return err
			}
			a.Body.Close()
			if a.StatusCode >= 300 {
				return errors.New(a.Status)
			}
			return nil
		})
		if err != nil {
			<-ended
			t.Fatalf("%s %s never succeeded: %v; output of %s %v:\n%s", method, url, err, s.program, args, output.String())
		}
	}
}

// probe sends a request and, if it succeeds, records its status code, response fields and metrics.
func (s *serving) probe(t *testing.T, component, server, method, path, body string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	method, stream := strings.CutPrefix(method, "sse:")
	q, err := http.NewRequestWithContext(ctx, method, server+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	if stream {
		q.Header.Set("Accept", "text/event-stream")
	}
	a, err := http.DefaultClient.Do(q)
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	defer a.Body.Close()
	if a.StatusCode >= 300 {
		text, _ := io.ReadAll(a.Body)
		s.refused = append(s.refused, [2]string{component + method + " " + path, fmt.Sprintf("%s: %.200s", a.Status, text)})
		return
	}
	kind, _, _ := mime.ParseMediaType(a.Header.Get("Content-Type"))
	name := component + method + " " + path
	s.http[name] = fmt.Sprint(a.StatusCode, " ", kind)
	from := io.Reader(a.Body) // only the first message of a stream is read
	switch kind {
	case "text/plain":
		if strings.HasPrefix(path, "/metrics") {
			s.addMetrics(t, component, a.Body)
		}
		return
	case "text/event-stream":
		r := bufio.NewReader(a.Body)
		for line := ""; !strings.HasPrefix(line, "data:"); {
			if line, err = r.ReadString('\n'); err != nil {
				t.Fatal(err)
			}
			from = strings.NewReader(strings.TrimPrefix(line, "data:"))
		}
	}
	var answer any
	switch err := json.NewDecoder(from).Decode(&answer); {
	case err != nil: // not JSON
	case path == "/v1/openapi.json":
		doc := answer.(map[string]any)
		s.addDescribed("openapi", doc["paths"], doc["components"].(map[string]any)["schemas"].(map[string]any))
	default:
		s.addFields(name+" ", answer)
	}
}

// addDescribed records the routes, parameters and types of an OpenAPI document. It replaces each
// reference to a named type with the type's definition, because type names are not part of the API.
func (s *serving) addDescribed(path string, v any, types map[string]any) {
	switch v := v.(type) {
	case map[string]any:
		for name, field := range v {
			is, isText := field.(string)
			switch {
			case !isText:
				s.addDescribed(path+"."+name, field, types)
			case name == "$ref":
				s.addDescribed(path, types[is[strings.LastIndexByte(is, '/')+1:]], types)
			case name == "type":
				s.http[path] = is
			case name == "name":
				s.http[path+" "+is] = "parameter"
			}
		}
	case []any:
		for _, e := range v {
			s.addDescribed(path, e, types)
		}
	}
}

func (s *serving) addFields(path string, v any) {
	switch v := v.(type) {
	case map[string]any:
		for name, field := range v {
			if name != "memstats" { // skip memstats, whose fields the Go runtime defines
				s.addFields(path+"."+name, field)
			}
		}
	case []any:
		for _, e := range v {
			s.addFields(path+"[]", e)
		}
	case nil:
	default:
		s.http[path] = fmt.Sprintf("%T", v)
	}
}

func (s *serving) addMetrics(t *testing.T, component string, text io.Reader) {
	t.Helper()
	parser := expfmt.NewTextParser(model.UTF8Validation)
	families, err := parser.TextToMetricFamilies(text)
	if err != nil {
		t.Fatal(err)
	}
	for name, f := range families {
		s.metrics[component+name] = strings.ToLower(f.GetType().String())
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				s.metrics[component+name+" "+l.GetName()] = "label"
			}
		}
	}
}
