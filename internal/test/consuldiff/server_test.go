package consuldiff

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"mime"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// agentNode is the name of the agent's node on both sides.
const agentNode = "h1"

// A server is a process that serves Consul's API.
type server struct {
	t      *testing.T
	addr   string
	client *http.Client

	process  *program.Process
	isConsul bool
	restart  func() *server // starts a replacement for a crashed Consul

	// With ACLs, token is the administrator's token, and tokens holds the others by variable.
	token  string
	tokens map[string]string
}

// errCrashed is the panic with which send abandons a sequence. Consul 1.7.3 sometimes crashes in its
// radix tree when a key is written.
var errCrashed = errors.New("the Consul agent crashed")

// A response holds the parts of an HTTP response that are compared.
type response struct {
	status      int
	contentType string
	index       string
	body        string
}

func findConsul(t *testing.T) string {
	t.Helper()
	return prereq.Installed(t, "consul/bin/consul")
}

// startConsul starts Consul on loopback. It does not wait for it.
func startConsul(t *testing.T, settings ...string) *server {
	t.Helper()
	addr := cluster.FreeAddr(t)
	port := func(addr string) string {
		_, port, _ := net.SplitHostPort(addr)
		return port
	}
	// Without check_update_interval, a check's new output would take minutes to reach the catalog.
	// Consul also finds a node by a prefix of its ID, so a random ID could match the node name e1.
	s := start(t, addr, findConsul(t), "agent", "-dev", "-node", agentNode, "-bind", cluster.Loopback, "-log-level", "warn", "-hcl", fmt.Sprintf(`
		node_id = "77777777-7777-4777-8777-777777777777"
		disable_update_check = true
		disable_coordinates = true
		check_update_interval = "0s"
		connect { enabled = false }
		ports { http = %s, server = %s, serf_lan = %s, serf_wan = -1, dns = -1, grpc = -1 }
		%s`,
		port(addr), port(cluster.FreeAddr(t)), port(cluster.FreeAddr(t)), strings.Join(settings, "\n")))
	s.isConsul, s.restart = true, func() *server { return startConsul(t) }
	return s
}

// startMuster starts a member and an agent. It does not wait for the agent. If there are commands,
// ctl runs them first, and the agent logs in as root.
func startMuster(t *testing.T, commands ...string) *server {
	t.Helper()
	member, addr := cluster.NewMember(t, "m1"), cluster.FreeAddr(t)
	p := launch(t, muster, append([]string{"server", "--dns-listen=", "--unsafe-no-fsync"}, member.Flags()...)...)
	if err := p.AwaitLine(t.Context(), cluster.ReadyLine); err != nil {
		t.Fatal(err)
	}
	args := []string{
		"agent", "--endpoints", member.Client, "--data-dir", "data", "--consul-listen", addr,
		"--node-name", agentNode, "--node-addr", cluster.Loopback, "--follow", *follow,
	}
	for _, command := range commands {
		if out, err := exec.CommandContext(t.Context(), muster, strings.Fields("ctl --endpoints "+member.Client+" "+command)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v: %s", command, err, out)
		}
	}
	if len(commands) > 0 {
		args = append(args, "--user", rootLogin)
	}
	return start(t, addr, muster, args...)
}

func start(t *testing.T, addr, path string, args ...string) *server {
	t.Helper()
	s := &server{t: t, addr: addr, process: launch(t, path, args...), client: &http.Client{
		Transport:     &http.Transport{},
		Timeout:       time.Minute,
		CheckRedirect: followReads,
	}}
	t.Cleanup(s.client.CloseIdleConnections)
	return s
}

// followReads follows the redirects of reads to a clean path, as clients do. It leaves out those
// for unclean keys, which Muster can store.
func followReads(_ *http.Request, via []*http.Request) error {
	if first := via[0]; first.Method != http.MethodGet || strings.HasPrefix(first.URL.Path, "/v1/kv/") {
		return http.ErrUseLastResponse
	}
	return nil
}

func launch(t *testing.T, path string, args ...string) *program.Process {
	t.Helper()
	p, err := program.Start(program.NewLimitedOutput(1<<20), t.TempDir(), nil, path, args...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if p.Ended() && path == muster {
			t.Errorf("%s %s exited:\n%s", path, args[0], program.Tail(p.Log()))
		}
		p.Kill()
	})
	return p
}

// awaitReady waits until the agent's node is in the catalog with its addresses and its check.
func (s *server) awaitReady() {
	s.t.Helper()
	cluster.Eventually(s.t, time.Minute, 10*time.Millisecond, "the agent's node is in the catalog", func() bool {
		nodes, _ := s.try(s.t.Context(), "GET catalog/nodes")
		checks, _ := s.try(s.t.Context(), "GET health/node/"+agentNode)
		return strings.Contains(nodes.body, `"lan"`) && strings.Contains(checks.body, "serfHealth")
	})
}

// send sends a request that has no variables.
func (s *server) send(request string) response {
	s.t.Helper()
	r, err := s.try(s.t.Context(), request)
	if err != nil && s.isConsul && s.process.ExitsWithin(10*time.Second) {
		s.t.Logf("Consul crashed at %s, so the sequence is skipped", request)
		s.replace()
		panic(errCrashed)
	}
	if err != nil {
		s.t.Fatalf("%s: %v", request, err)
	}
	return r
}

// replace starts a new Consul in the place of s.
func (s *server) replace() {
	s.t.Helper()
	s.process.Kill()
	*s = *s.restart()
	s.awaitReady()
}

func (s *server) try(ctx context.Context, request string) (response, error) {
	method, path, body := split(request)
	q, err := http.NewRequestWithContext(ctx, method, "http://"+s.addr+"/v1/"+path, strings.NewReader(body))
	if err != nil {
		return response{}, err
	}
	q.Header.Set("X-Consul-Token", s.token) // the parameter "token" takes precedence
	r, err := s.client.Do(q)
	if err != nil {
		return response{}, err
	}
	defer r.Body.Close()
	text, err := io.ReadAll(r.Body)
	contentType, _, _ := mime.ParseMediaType(r.Header.Get("Content-Type"))
	return response{r.StatusCode, contentType, r.Header.Get("X-Consul-Index"), string(text)}, err
}

// split returns the parts of a request.
func split(request string) (method, path, body string) {
	method, rest, _ := strings.Cut(request, " ")
	path, body, _ = strings.Cut(rest, " ")
	return method, path, body
}

// get decodes the response to a GET into v. It leaves v unchanged unless the status is 200.
func (s *server) get(path string, v any) {
	s.t.Helper()
	if r := s.send("GET " + path); r.status == http.StatusOK {
		if err := json.Unmarshal([]byte(r.body), v); err != nil {
			s.t.Fatalf("GET %s: %v: %s", path, err, r.body)
		}
	}
}

// reset removes everything that a sequence may have created.
func (s *server) reset() {
	s.t.Helper()
	err := cluster.Poll(s.t.Context(), time.Minute, time.Millisecond, func() error {
		left := s.leftovers()
		if len(left) == 0 {
			return nil
		}
		for _, request := range left {
			s.send(request)
		}
		return errors.New(strings.Join(left, "\n"))
	})
	if err != nil {
		s.t.Fatalf("these requests have no effect:\n%v", err)
	}
}

// leftovers returns the requests that remove what the server holds.
func (s *server) leftovers() (requests []string) {
	s.t.Helper()
	var (
		sessions, nodes, checks []struct{ ID, Node, CheckID string }
		own                     struct{ Services map[string]any }
		services, localChecks   map[string]any
		keys                    []string
	)
	s.get("session/list", &sessions)
	for _, session := range sessions {
		requests = append(requests, "PUT session/destroy/"+session.ID)
	}
	s.get("kv/?keys", &keys)
	if len(keys) > 0 {
		requests = append(requests, "DELETE kv/?recurse")
	}
	s.get("catalog/nodes", &nodes)
	for _, n := range nodes {
		if n.Node != agentNode {
			requests = append(requests, fmt.Sprintf(`PUT catalog/deregister {"Node":%q}`, n.Node))
		}
	}
	s.get("agent/services", &services)
	for id := range services {
		requests = append(requests, "PUT agent/service/deregister/"+url.PathEscape(id))
	}
	s.get("agent/checks", &localChecks)
	for id := range localChecks {
		if id == "_node_maintenance" {
			requests = append(requests, "PUT agent/maintenance?enable=false")
		} else {
			requests = append(requests, "PUT agent/check/deregister/"+url.PathEscape(id))
		}
	}
	if len(requests) > 0 {
		return requests
	}
	// The catalog may lag behind the agent.
	s.get("catalog/node/"+agentNode, &own)
	for id := range own.Services {
		if id != "consul" {
			requests = append(requests, fmt.Sprintf(`PUT catalog/deregister {"Node":%q,"ServiceID":%q}`, agentNode, id))
		}
	}
	s.get("health/state/any", &checks)
	for _, c := range checks {
		if c.CheckID != "serfHealth" {
			requests = append(requests, fmt.Sprintf(`PUT catalog/deregister {"Node":%q,"CheckID":%q}`, c.Node, c.CheckID))
		}
	}
	return requests
}
