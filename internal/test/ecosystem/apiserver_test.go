package ecosystem

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/sdk"
)

// secured is a cluster that requires TLS client certificates.
type secured struct {
	pki      string // client certificates are in its subdirectory "client"
	urls     []string
	commands [][]string
	outputs  []*program.Output
	running  []*program.Process
}

func startSecured(t *testing.T, n int, flags ...string) *secured {
	t.Helper()
	home := t.TempDir()
	c := &secured{pki: filepath.Join(home, "pki")}
	issue := [][]string{{"init"}, {"issue", "client", "client"}}
	var members []cluster.Member
	for i := range n {
		m := cluster.NewMember(t, fmt.Sprint("m", i))
		m.Scheme = "https"
		members, c.urls = append(members, m), append(c.urls, m.URL(m.Client))
		issue = append(issue, []string{"issue", "member", m.Name, "127.0.0.1"})
	}
	for _, args := range issue {
		if out, err := exec.CommandContext(t.Context(), muster, append([]string{"pki", "--dir", c.pki}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("muster pki %v: %v\n%s", args, err, out)
		}
	}
	for i, m := range members {
		own := func(file string) string { return filepath.Join(c.pki, m.Name, file) }
		c.commands = append(c.commands, slices.Concat([]string{
			muster, "server", "--dns-listen=", cluster.InitialCluster(members...),
			"--cert-file", own("server.crt"), "--key-file", own("server.key"), "--trusted-ca-file", own("ca.crt"), "--client-cert-auth",
			"--peer-cert-file", own("peer.crt"), "--peer-key-file", own("peer.key"), "--peer-trusted-ca-file", own("peer-ca.crt"), "--peer-client-cert-auth",
		}, m.Flags(), flags))
		c.outputs = append(c.outputs, program.NewOutput())
		c.running = append(c.running, c.start(t, i))
	}
	for _, p := range c.running {
		awaitOutput(t, p, cluster.ReadyLine)
	}
	return c
}

func (c *secured) start(t *testing.T, i int) *program.Process {
	t.Helper()
	p, err := program.Start(c.outputs[i], "", nil, c.commands[i][0], c.commands[i][1:]...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(p.Kill)
	return p
}

// restart stops member i gracefully, starts it again and waits until it is ready.
func (c *secured) restart(t *testing.T, i int) {
	t.Helper()
	if err := c.running[i].Cmd.Process.Signal(syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	<-c.running[i].Done
	c.running[i] = c.start(t, i)
	awaitOutput(t, c.running[i], cluster.ReadyLine)
}

// requireNoErrors fails the test if a member logged an error.
func (c *secured) requireNoErrors(t *testing.T) {
	t.Helper()
	for i, out := range c.outputs {
		for line := range strings.Lines(out.String()) {
			if !strings.HasPrefix(line, "{") || strings.Contains(line, `"level":"error"`) {
				t.Errorf("member %d: %s", i, line)
			}
		}
	}
}

// apiServer is a running kube-apiserver.
type apiServer struct {
	url    string
	client http.Client
	stop   func()
}

// startAPI starts an API server that grants administrator access to a static token.
func startAPI(t *testing.T, path string, members *secured, flags ...string) *apiServer {
	t.Helper()
	home, addr := t.TempDir(), cluster.FreeAddr(t)
	host, port, _ := strings.Cut(addr, ":")
	tokens := filepath.Join(home, "tokens")
	if err := os.WriteFile(tokens, []byte("secret,admin,admin,system:masters\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	own := func(name ...string) string { return filepath.Join(append([]string{members.pki}, name...)...) }
	p := launch(t, home, nil, append([]string{
		path, "--bind-address", host, "--secure-port", port, "--tls-cert-file", own("m0/server.crt"), "--tls-private-key-file", own("m0/server.key"),
		"--etcd-servers", strings.Join(members.urls, ","),
		"--etcd-cafile", own("ca.crt"), "--etcd-certfile", own("client/client.crt"), "--etcd-keyfile", own("client/client.key"),
		"--service-account-issuer", "https://kubernetes.default.svc", "--service-account-key-file", own("m0/server.crt"),
		"--service-account-signing-key-file", own("m0/server.key"), "--service-cluster-ip-range", "10.0.0.0/24",
		"--token-auth-file", tokens, "--authorization-mode", "RBAC",
	}, flags...)...)
	trust, err := sdk.LoadTLS(own("ca.crt"), "", "")
	if err != nil {
		t.Fatal(err)
	}
	api := &apiServer{url: "https://" + addr, client: http.Client{Transport: &http.Transport{TLSClientConfig: trust, ForceAttemptHTTP2: true}}, stop: p.Kill}
	t.Cleanup(api.client.CloseIdleConnections)
	eventually(t, "the API server is ready", func() bool {
		if p.Ended() {
			t.Fatal("the API server has ended")
		}
		return api.call(t.Context(), http.MethodGet, "/readyz", "", nil) == nil
	})
	return api
}

// A statusError is an unsuccessful HTTP response.
type statusError struct {
	code int
	text string
}

func (r *statusError) Error() string { return fmt.Sprintf("%d: %s", r.code, r.text) }

// statusCode returns the HTTP status in err, or 0 if err is not a statusError.
func statusCode(err error) int {
	if r, ok := errors.AsType[*statusError](err); ok {
		return r.code
	}
	return 0
}

func (a *apiServer) do(ctx context.Context, method, path, body string) (io.ReadCloser, error) {
	q, err := http.NewRequestWithContext(ctx, method, a.url+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	q.Header.Set("Authorization", "Bearer secret")
	q.Header.Set("Content-Type", "application/json")
	r, err := a.client.Do(q)
	if err != nil {
		return nil, err
	}
	if r.StatusCode/100 != 2 {
		defer r.Body.Close()
		text, err := io.ReadAll(r.Body)
		return nil, errors.Join(&statusError{r.StatusCode, string(text)}, err)
	}
	return r.Body, nil
}

// call sends a request. If the last argument is not nil, call decodes the response into it.
func (a *apiServer) call(ctx context.Context, method, path, body string, into any) error {
	answer, err := a.do(ctx, method, path, body)
	if err != nil {
		return err
	}
	defer answer.Close()
	if into == nil {
		_, err = io.Copy(io.Discard, answer)
		return err
	}
	return json.NewDecoder(answer).Decode(into)
}

// watch passes each watch event to handle until the test ends. If the watch ends early, handle
// receives the error.
func (a *apiServer) watch(t *testing.T, path string, handle func(event string, o object, err error)) {
	t.Helper()
	ctx, cancel := context.WithCancel(t.Context())
	events, err := a.do(ctx, http.MethodGet, path, "")
	if err != nil {
		t.Fatal(err)
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		for decoder := json.NewDecoder(events); ; {
			var event struct {
				Type   string
				Object object
			}
			if err := decoder.Decode(&event); err != nil {
				if ctx.Err() == nil {
					handle("", object{}, fmt.Errorf("it ended: %w", err))
				}
				return
			}
			handle(event.Type, event.Object, nil)
		}
	}()
	t.Cleanup(func() {
		cancel()
		_ = events.Close()
		<-done
	})
}

// sumMetrics returns the sum of the metrics whose lines begin with prefix.
func (a *apiServer) sumMetrics(t *testing.T, prefix string) (sum float64) {
	t.Helper()
	metrics, err := a.do(t.Context(), http.MethodGet, "/metrics", "")
	if err != nil {
		t.Fatal(err)
	}
	defer metrics.Close()
	for lines := bufio.NewScanner(metrics); lines.Scan(); {
		if line := lines.Text(); strings.HasPrefix(line, prefix) {
			n, err := strconv.ParseFloat(line[strings.LastIndexByte(line, ' ')+1:], 64)
			if err != nil {
				t.Fatal(err)
			}
			sum += n
		}
	}
	return sum
}

func encode(o any) string {
	b, err := json.Marshal(o)
	if err != nil {
		panic(err)
	}
	return string(b)
}
