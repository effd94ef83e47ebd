package e2e

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/internal/testutil/program"
)

// An agentHost runs an agent with all of its listeners enabled. The agent can be restarted with the
// binary of another release.
type agentHost struct {
	dir                     string // holds agent.yaml, the data directory and rendered files
	dns, http, consul, etcd string
	*process
}

func newAgentHost(t *testing.T, dir, config string) *agentHost {
	t.Helper()
	if err := os.WriteFile(filepath.Join(dir, "agent.yaml"), []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	loopback := func() string {
		_, port, _ := net.SplitHostPort(freePort(t))
		return "127.0.0.1:" + port
	}
	return &agentHost{dir: dir, dns: loopback(), http: loopback(), consul: loopback(), etcd: loopback()}
}

// start runs the agent from binary and waits until its control socket responds.
func (h *agentHost) start(t *testing.T, binary string, endpoints ...string) {
	t.Helper()
	p := start(t, program.NewOutput(), h.dir, nil, binary, "agent", "--config=agent.yaml", "--data-dir=agent",
		"--endpoints", strings.Join(endpoints, ","), "--dns-listen", h.dns, "--http-listen", h.http,
		"--consul-listen", h.consul, "--etcd-listen", h.etcd)
	h.process = p
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("log of the agent %s:\n%s", binary, tail(p.Log()))
		}
	})
	eventually(t, "the agent has started", func() bool {
		return runProgram(t, nil, "", binary, "agent", "status", "--data-dir", filepath.Join(h.dir, "agent")).code == 0
	})
}

func (h *agentHost) stop(t *testing.T) {
	t.Helper()
	h.Signal(t, syscall.SIGTERM)
	h.Wait(t, waitTimeout)
}

// rendered returns the contents of the file "out", or "" if it does not exist.
func (h *agentHost) rendered() string {
	text, _ := os.ReadFile(filepath.Join(h.dir, "out"))
	return string(text)
}

// awaitAddresses waits until a DNS query for name returns exactly the addresses in want, which must
// be sorted.
func awaitAddresses(t *testing.T, server, name string, want ...string) {
	t.Helper()
	eventually(t, fmt.Sprintf("%s resolves to %v", name, want), func() bool {
		c := dns.Client{Timeout: time.Second}
		r, _, err := c.Exchange(new(dns.Msg).SetQuestion(dns.Fqdn(name), dns.TypeA), server)
		if err != nil || r.Rcode == dns.RcodeServerFailure {
			return false
		}
		var got []string
		for _, rr := range r.Answer {
			if a, ok := rr.(*dns.A); ok {
				got = append(got, a.A.String())
			}
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

// requestAs sends an HTTP request with the credentials in login, which is NAME:PASSWORD or empty.
func requestAs(t *testing.T, login, method, url, body string) (status int, answer string) {
	t.Helper()
	q := must[*http.Request](t)(http.NewRequestWithContext(within(t, waitTimeout), method, "http://"+url, strings.NewReader(body)))
	if name, password, ok := strings.Cut(login, ":"); ok {
		q.SetBasicAuth(name, password)
	}
	q.Close = true
	r := must[*http.Response](t)(http.DefaultClient.Do(q))
	defer r.Body.Close()
	return r.StatusCode, string(must[[]byte](t)(io.ReadAll(r.Body)))
}

// mustRequest is like requestAs but fails the test if the request does not succeed.
func mustRequest(t *testing.T, login, method, url, body string) string {
	t.Helper()
	status, answer := requestAs(t, login, method, url, body)
	if status >= 300 {
		t.Fatalf("%s %s: %d %s", method, url, status, answer)
	}
	return answer
}
