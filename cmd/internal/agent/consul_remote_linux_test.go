package agent

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"github.com/musterhq/muster/cmd/internal/agent/authcache"
	"github.com/musterhq/muster/core/pki"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// The addresses in the network namespace of these tests.
const (
	bridgeIP    = "172.17.0.1"
	containerIP = "172.17.0.2"
	strangerIP  = "192.0.2.9"
)

// newIsolatedFixture runs the test again in its own network namespace. It returns a fixture there,
// and nil in the original process.
func newIsolatedFixture(t *testing.T) *fixture {
	const marker = "MUSTER_TEST_ISOLATED"
	if os.Getenv(marker) != "" {
		return newFixture(t)
	}
	slot.Parallel(t)
	prereq.Namespaces(t)
	script := fmt.Sprintf(`ip link set lo up; for ip in %s %s %s; do ip address add $ip/32 dev lo; done; exec "$@"`, bridgeIP, containerIP, strangerIP)
	cmd := exec.CommandContext(t.Context(), "unshare", "-rn", "sh", "-ec", script, "sh", os.Args[0], "-test.run=^"+t.Name()+"$")
	cmd.Env = append(os.Environ(), marker+"=1", slot.DirEnv+"="+t.TempDir())
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
	}
	return nil
}

// A consulClient calls port 8500 from a chosen address.
type consulClient struct {
	*fixture
	from, token, host string
	tls               *tls.Config
}

// do sends "METHOD PATH [BODY]". It returns the status and the body, or the error.
func (c consulClient) do(line string) string {
	parts, scheme, to := strings.SplitN(line, " ", 3), "http", bridgeIP
	if c.tls != nil {
		scheme = "https"
	}
	if c.from == "127.0.0.1" {
		to = c.from
	}
	q, err := http.NewRequestWithContext(c.ctx, parts[0], scheme+"://"+to+":8500/v1/"+parts[1], strings.NewReader(strings.Join(parts[2:], "")))
	c.ok(err)
	q.Host = c.host
	q.Header.Set("X-Consul-Token", c.token)
	q.Header.Set("X-Forwarded-For", "127.0.0.1")
	dialer := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(c.from)}}
	r, err := (&http.Transport{DialContext: dialer.DialContext, TLSClientConfig: c.tls, DisableKeepAlives: true}).RoundTrip(q)
	if err != nil {
		return err.Error()
	}
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	c.ok(err)
	return fmt.Sprintf("%d %s", r.StatusCode, body)
}

func (c consulClient) want(line, prefix string) {
	c.Helper()
	if got := c.do(line); !strings.HasPrefix(got, prefix) {
		c.Errorf("%s from %s as %q: got %s, want %s", line, c.from, c.token, got, prefix)
	}
}

func (c consulClient) as(token string) consulClient { c.token = token; return c }

func TestRemoteCallersNeedTLSAndAuthentication(t *testing.T) {
	f := newIsolatedFixture(t)
	if f == nil {
		return
	}
	ca := f.newCA()
	f.issue(ca, "consul", pki.Request{CommonName: "consul", Hosts: []string{bridgeIP, "127.0.0.1"}, Valid: time.Hour})
	f.issue(ca, "client", pki.Request{CommonName: "root", Valid: time.Hour})
	plain, err := sdk.LoadTLS(f.path("ca.pem"), "", "")
	f.ok(err)
	certified, err := sdk.LoadTLS(f.path("ca.pem"), f.path("client.pem"), f.path("client.key"))
	f.ok(err)
	local, container, stranger := consulClient{f, "127.0.0.1", "", "", plain}, consulClient{f, containerIP, "", "consul:8500", plain}, consulClient{f, strangerIP, "", "", plain}
	const withTLS = "consul: {listen: 'https://0.0.0.0:8500', cert-file: $DIR/consul.pem, key-file: $DIR/consul.key}\n"

	f.start(withTLS + "consul-trusted-ca-file: $DIR/ca.pem\n")
	consulClient{f, containerIP, "", "", certified}.want("PUT kv/a 1", "200 true")
	if got := container.do("GET kv/a"); strings.HasPrefix(got, "200") {
		t.Errorf("without a client certificate: got %s", got)
	}

	f.start(withTLS)
	local.want("GET kv/a?raw", "200 1")
	container.as("any:thing").want("GET kv/a", "403 Permission denied: the Consul port refuses remote callers")
	consulClient{f, containerIP, "", "", nil}.want("GET kv/a", "400")
	f.awaitProblem("consul-port", "authentication disabled")

	f.enableAuth()
	f.start(withTLS + asHostUser + asDefaultUser + "default-user-networks: [172.17.0.0/16]\n")
	f.await("authentication is on", func() bool { return f.agent.callers.Status().UsersOn })
	f.awaitNoProblem("consul-port")
	for _, line := range []string{"GET catalog/services", "GET agent/self"} {
		local.want(line, "200")
		container.want(line, "200")
		stranger.want(line, "403 ACL not found")
		stranger.as("guest:guest-1").want(line, "200")
	}
	stranger.want("GET status/leader", "200")
	container.as("no-such-token").want("GET catalog/services", "403 ACL not found")
	container.want("PUT kv/a 2", "403 Permission denied")
	stranger.as("nobody:nobody-1").want("GET catalog/services", "403 Permission denied")
	stranger.as("root:root-1").want("PUT kv/a 2", "200 true")

	f.done(f.auth.AuthDisable(f.ctx, &pb.AuthDisableRequest{}))
	f.await("remote callers are refused", func() bool { return strings.Contains(container.do("GET catalog/services"), "refuses remote callers") })
}

func TestLeaderRouteObeysThePasswordLimit(t *testing.T) {
	f := newIsolatedFixture(t)
	if f == nil {
		return
	}
	f.enableAuth()
	f.start("consul-listen: 0.0.0.0:8500\nallow-insecure: true\n" + asHostUser)
	stranger := consulClient{f, strangerIP, "", "", nil}
	stranger.as("guest:guest-1").want("GET status/leader", "200")
	stranger.as("nobody:wrong").want("GET status/leader", "200")
	// The member delays wrong passwords, so the guesses are sent together.
	guesser := &http.Client{Timeout: 100 * time.Millisecond, Transport: &http.Transport{
		DialContext: (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(strangerIP)}}).DialContext, DisableKeepAlives: true,
	}}
	var guesses atomic.Int64
	f.await("the right password is refused too", func() bool {
		var wg sync.WaitGroup
		for range 2 * authcache.FreeGuesses {
			wg.Go(func() {
				if r, err := guesser.Get(fmt.Sprintf("http://%s:8500/v1/status/leader?token=guest:%d", bridgeIP, guesses.Add(1))); err == nil {
					r.Body.Close()
				}
			})
		}
		wg.Wait()
		return strings.HasPrefix(stranger.as("guest:guest-1").do("GET status/leader"), "429")
	})
	stranger.want("GET status/leader", "200")
}

func TestRemoteCallersChecksStayOffLoopback(t *testing.T) {
	f := newIsolatedFixture(t)
	if f == nil {
		return
	}
	var reached atomic.Int64
	l, err := net.Listen("tcp", ":8080")
	f.ok(err)
	defer l.Close()
	go http.Serve(l, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		if q.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr).IP.IsLoopback() {
			reached.Add(1)
		}
		if q.URL.Path == "/away" {
			http.Redirect(w, q, "http://127.0.0.1:8080/", http.StatusFound)
		}
	}))
	f.enableAuth()
	const settings = "consul-listen: 0.0.0.0:8500\nallow-insecure: true\ndefault-user-networks: 172.17.0.0/16\n" + asHostUser + asDefaultUser
	f.start(settings + "node-addr: " + bridgeIP + "\n")
	local, remote := consulClient{f, "127.0.0.1", "host:host-1", "", nil}, consulClient{f, containerIP, "host:host-1", "", nil}
	register := func(name, address, check string) string {
		return fmt.Sprintf(`PUT agent/service/register {"Name": %q, "Address": %q, "Port": 8080, "Check": {%s}}`, name, address, check)
	}
	for _, c := range [][2]string{
		{"", `"HTTP": "http://localhost:8080"`},
		{"", `"HTTP": "http://:8080"`},
		{"", `"TCP": ":8080"`},
		{"", `"GRPC": "0.0.0.0:8080"`},
		{"127.0.0.1", `"HTTP": "/"`},
		{"127.0.0.2", `"UDP": "127.0.0.2:8080"`},
		{"::1", `"TCP": "[::1]:8080"`},
		{"", `"TCP": "[::ffff:127.0.0.1]:8080"`},
	} {
		remote.want(register("bad", c[0], c[1]), "403")
	}
	remote.want(register("ttl", "127.0.0.1", `"TTL": "1h"`), "200")
	remote.want(`PUT agent/check/register {"Name": "c", "ServiceID": "ttl", "HTTP": "/"}`, "403")
	remote.want(`PUT agent/check/register {"Name": "of-node", "HTTP": "http://localhost:8080"}`, "403")
	remote.want(`PUT agent/check/register {"Name": "of-node", "HTTP": "http://`+bridgeIP+`:8080"}`, "200")
	remote.want(register("good", containerIP, `"HTTP": "/"`), "200")
	remote.want(register("away", containerIP, `"HTTP": "/away"`), "200")
	remote.want(register("self", bridgeIP, `"HTTP": "http://`+bridgeIP+`:8500/v1/catalog/services"`), "200")
	// A check that a local caller defined follows the address that a remote caller sets.
	local.want(register("shared", containerIP, `"HTTP": "/"`), "200")
	remote.want(register("shared", "127.0.0.1", ""), "403")

	f.start(settings + "node-addr: " + bridgeIP + "\n")
	f.awaitCheck("default/good/h1-good/service", "passing")
	f.awaitCheck("default/away/h1-away/service", "may only reach")
	f.awaitCheck("default/self/h1-self/service", "403")
	local.want(register("good", "127.0.0.1", ""), "403")
	if checks := f.agent.registrar.NodeChecks(); len(checks) != 1 || !checks[0].Check.Remote {
		t.Errorf("node checks after a restart: %+v", checks)
	}
	if n := reached.Load(); n > 0 {
		t.Errorf("%d probes reached loopback", n)
	}
	local.want(register("good", "127.0.0.1", `"HTTP": "/"`), "200")
	f.await("a local caller's check reaches loopback", func() bool { return reached.Load() > 0 })
}
