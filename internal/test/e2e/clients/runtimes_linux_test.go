package clients

import (
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A scriptHost is a member and an agent for Python and Node programs.
type scriptHost struct {
	*testing.T
	memberURL, agentURL string
	agentSocket         string // a URL too
	agent               *cluster.Daemon
	env                 []string // of the programs
}

func newScriptHost(t *testing.T) *scriptHost {
	member := cluster.NewServer(t, harness.Muster, cluster.Loopback, "m1")
	member.Start(t)

	addr := cluster.FreeAddr(t)
	h := &scriptHost{T: t, memberURL: member.URL(member.Client), agentURL: "http://" + addr}
	h.env = []string{
		"PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=" + harness.Must[string](t)(filepath.Abs("../../../../sdk/python")),
	}
	//nolint:usetesting // a test's name may be too long for a socket
	sockets := harness.Must[string](t)(os.MkdirTemp("", ""))
	t.Cleanup(func() { os.RemoveAll(sockets) })
	h.agentSocket = "unix:" + filepath.Join(sockets, "http")
	h.agent = h.start("", harness.Muster, "agent", "--data-dir", t.TempDir(), "--node-name=h1",
		"--endpoints", member.Client, "--http-listen", addr+","+h.agentSocket)
	h.await("/v1/services", `"services"`, true)
	return h
}

func (h *scriptHost) start(server string, command ...string) *cluster.Daemon {
	d := cluster.NewDaemon(command[0])
	d.Env = append([]string{"MUSTER=" + server}, h.env...)
	d.Attach(h.T)
	if err := d.Exec(command...); err != nil {
		h.Fatal(err)
	}
	return d
}

// send returns the body of the agent's response, or nothing if the agent is down.
func (h *scriptHost) send(method, path string) string {
	request := harness.Must[*http.Request](h.T)(http.NewRequestWithContext(h.Context(), method, h.agentURL+path, nil))
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return ""
	}
	defer response.Body.Close()
	return string(harness.Must[[]byte](h.T)(io.ReadAll(response.Body)))
}

func (h *scriptHost) await(path, text string, want bool) {
	h.Helper()
	what := fmt.Sprintf("%s has %s: %v", path, text, want)
	cluster.Eventually(h.T, 20*time.Second, 50*time.Millisecond, what, func() bool {
		body := h.send(http.MethodGet, path)
		return body != "" && strings.Contains(body, text) == want
	})
}

func (h *scriptHost) awaitListed(port string, want bool) {
	h.Helper()
	h.await("/v1/services/web", `"port":`+port, want)
}

func (h *scriptHost) stop(d *cluster.Daemon) {
	h.Helper()
	if state := d.Terminate(h.T, 20*time.Second); !state.Success() {
		h.Fatalf("the program ended with %v", state)
	}
}

func (h *scriptHost) newProxy() *httputil.ReverseProxy {
	proxy := httputil.NewSingleHostReverseProxy(harness.Must[*url.URL](h.T)(url.Parse(h.memberURL)))
	proxy.Transport = &http.Transport{DisableKeepAlives: true}
	return proxy
}

// serveTLS serves the member's API, and returns the URL and the CA's file.
func (h *scriptHost) serveTLS() (server, ca string) {
	pki := cluster.NewPKI(h.T, "m1")
	pair := harness.Must[tls.Certificate](h.T)(tls.LoadX509KeyPair(pki.Path("m1", "server.crt"),
		pki.Path("m1", "server.key")))
	s := httptest.NewUnstartedServer(h.newProxy())
	s.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	s.StartTLS()
	h.Cleanup(s.Close)
	return s.URL, pki.Path("ca.crt")
}

// A holdScript is a program in testdata/apps that holds a registration of web, and a lock.
type holdScript struct {
	*scriptHost
	program, file string
}

func forEachHoldScript(t *testing.T, test func(holdScript)) {
	for program, file := range map[string]string{"python3": "hold.py", "node": "hold.mjs"} {
		t.Run(program, func(t *testing.T) {
			slot.Parallel(t)
			prereq.Programs(t, program)
			test(holdScript{newScriptHost(t), program, "testdata/apps/" + file})
		})
	}
}

func (h holdScript) hold(server string, args ...string) *cluster.Daemon {
	d := h.start(server, append([]string{h.program, h.file, "web"}, args...)...)
	d.Await(h.T, time.Minute, "holding")
	return d
}

func TestThePythonClientSurvivesForksAndEventLoops(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	h := newScriptHost(t)
	secure, ca := h.serveTLS()
	h.env = append(h.env, "MUSTERCTL_CACERT="+ca)

	for _, d := range []*cluster.Daemon{
		h.start(h.memberURL, "python3", "testdata/apps/habits.py"),
		h.start(secure, "python3", "testdata/apps/habits.py", "-k", "waiter", "-k", "copied"),
	} {
		if state := d.Wait(t, 3*time.Minute); !state.Success() {
			t.Errorf("the cases ended with %v", state)
		}
	}
}

func TestAForkedChildUnderGeventLeavesItsParentAlone(t *testing.T) {
	slot.Parallel(t)
	prereq.File(t, "/usr/lib/python3/dist-packages/gevent/__init__.py")
	h := newScriptHost(t)
	d := h.start(h.memberURL, "/usr/bin/python3", "testdata/apps/green.py")
	if state := d.Wait(t, 3*time.Minute); !state.Success() {
		t.Errorf("the cases ended with %v", state)
	}
}

func TestTheNodeClientWaitsForAHugeTimeout(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "node")
	slow := httptest.NewServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {
		time.Sleep(100 * time.Millisecond)
	}))
	defer slow.Close()

	const script = `import { Client } from '../../../../sdk/node/muster.mjs'
		for (const timeout of [3e6, Infinity]) await new Client().request('GET', '/', { timeout })`
	cmd := exec.CommandContext(t.Context(), "node", "--input-type=module", "--eval", script)
	cmd.Env = append(cmd.Environ(), "MUSTER="+slow.URL)
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v: %s", err, out)
	}
}

func TestScriptsNackWithALongReasonInAnyAlphabet(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	h := newScriptHost(t)
	// Without the nack, the second attempt would come only after the claim's hour.
	const python = `import muster
client = muster.Client()
def handle(item):
    if item.attempt == 1:
        raise ValueError("\u9519" * 600)
    client.stop()
client.put("python", "x")
client.work("python", handle, ttl=3600)`
	const node = `import { Client } from '../../../../sdk/node/muster.mjs'
const client = new Client()
function handle(item) {
  if (item.attempt === 1) throw new Error('\u9519'.repeat(600))
  client.stop()
}
await client.put('node', 'x')
await client.work('node', handle, { ttl: 3600 })`

	for _, command := range [][]string{{"python3", "-c", python}, {"node", "--input-type=module", "--eval", node}} {
		if state := h.start(h.memberURL, command...).Wait(t, time.Minute); !state.Success() {
			t.Errorf("%s ended with %v", command[0], state)
		}
	}
}

func TestScriptsRetryReleases(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		// Each release first fails, and then succeeds but loses its response.
		var refused, lost sync.Map
		proxy := h.newProxy()
		flaky := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			isFirst := func(seen *sync.Map) bool {
				_, again := seen.LoadOrStore(q.URL.String(), true)
				return q.Method == http.MethodDelete && !again
			}
			switch {
			case isFirst(&refused):
				w.WriteHeader(http.StatusServiceUnavailable)
			case isFirst(&lost):
				proxy.ServeHTTP(httptest.NewRecorder(), q)
				w.WriteHeader(http.StatusGatewayTimeout)
			default:
				proxy.ServeHTTP(w, q)
			}
		}))
		defer flaky.Close()

		h.stop(h.hold(flaky.URL, "1", "lease"))
		h.await("/v1/locks/web1", "no holder", true)
		h.awaitListed("1", false)

		// A lasting outage does not prevent an exit.
		d := h.hold(h.agentURL, "1", "lease")
		h.agent.Kill()
		h.stop(d)
	})
}

func TestScriptsDoNotAwaitAFrozenRenewal(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		var frozen atomic.Bool
		var waiting atomic.Int32
		proxy := httputil.NewSingleHostReverseProxy(harness.Must[*url.URL](h.T)(url.Parse(h.agentURL)))
		proxy.Transport = &http.Transport{DisableKeepAlives: true}
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			if !frozen.Load() {
				proxy.ServeHTTP(w, q)
				return
			}
			waiting.Add(1)
			<-h.Context().Done()
		}))
		h.Cleanup(server.Close)

		h.env = append(h.env, "TTL=24")
		d := h.hold(server.URL, "1", "check")
		frozen.Store(true)
		cluster.Eventually(h.T, time.Minute, 50*time.Millisecond, "both renewals wait", func() bool {
			return waiting.Load() >= 2
		})
		if state := d.Terminate(h.T, 15*time.Second); !state.Success() {
			h.Errorf("the program ended with %v", state)
		}
	})
}

func TestScriptsTrustACAAndReportOtherCertificates(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		server, ca := h.serveTLS()
		h.stop(h.hold(server, "1", "lease", ca))

		d := h.start(server, h.program, h.file, "web", "1", "lease")
		if d.Wait(h.T, time.Minute).Success() || !strings.Contains(d.Log(), "check the certificate") {
			h.Error("the certificate error was not reported")
		}

		h.env = append(h.env, "MUSTERCTL_CACERT="+ca)
		h.stop(h.hold(server, "1", "lease"))
	})
}

func TestScriptsRegisterWithACheck(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		addr := cluster.FreeAddrOn(h.T, "127.0.0.1")
		_, port, _ := strings.Cut(addr, ":")

		h.Log("at a member, the program runs the check")
		d := h.hold(h.memberURL, port, "check")
		h.await("/v1/services/web?status=any", "CRITICAL", true)
		h.awaitListed(port, false)
		own := harness.Must[net.Listener](h.T)(net.Listen("tcp", addr))
		h.awaitListed(port, true)
		own.Close()
		h.awaitListed(port, false)
		h.stop(d)
		h.await("/v1/services/web?status=any", `"port":`+port, false)

		h.Log("a program leaves its successor's entry alone")
		old := h.hold(h.agentURL, "1", "check")
		d = h.hold(h.agentURL, port, "check")
		old.Await(h.T, time.Minute, "a later registration has replaced")
		d.Pause(h.T)
		h.stop(old)
		h.await("/v1/agent/services", "web-one", true)
		d.Resume(h.T)

		h.Log("traffic begins when the port listens")
		h.await("/v1/services/web?status=any", `"port":`+port, true)
		h.awaitListed(port, false)
		listener := harness.Must[net.Listener](h.T)(net.Listen("tcp", addr))
		defer listener.Close()
		h.awaitListed(port, true)

		h.Log("an entry survives a restart, and returns after its removal")
		h.agent.Kill()
		h.agent.Restart(h.T)
		h.await("/v1/agent/services", "web-one", true)
		h.send(http.MethodDelete, "/v1/agent/services/web-one")
		h.await("/v1/agent/services", "PASSING", true)
		h.awaitListed(port, true)

		h.Log("traffic ends with a crash, and the entry with an orderly exit")
		d.Kill()
		listener.Close()
		h.awaitListed(port, false)
		h.stop(h.hold(h.agentURL, "1", "check"))
		h.await("/v1/agent/services", "web-one", false)

		h.Log("the IDs one and web-one differ")
		h.env = append(h.env, "ID=web-one")
		h.hold(h.agentURL, "1", "check")
		h.await("/v1/agent/services", `"web-web-one"`, true)
	})
}

func TestGunicornStaysInLookupsThroughReloads(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "gunicorn")
	h := newScriptHost(t)
	_, port, _ := strings.Cut(cluster.FreeAddrOn(t, "127.0.0.1"), ":")

	guide := string(harness.Must[[]byte](t)(os.ReadFile("../../../../docs/guides/python-node.md")))
	code := regexp.MustCompile("(?s)### Gunicorn.*?```python\n(.*?)```").FindStringSubmatch(guide)[1]
	config := filepath.Join(t.TempDir(), "gunicorn.conf.py")
	if err := os.WriteFile(config, []byte(strings.ReplaceAll(code, "8000", port)), 0o600); err != nil {
		t.Fatal(err)
	}
	d := h.start(h.agentURL, "gunicorn", "--config", config, "--workers=2", "--graceful-timeout=60",
		"wsgiref.simple_server:demo_app")
	h.awaitListed(port, true)

	for range 2 {
		d.Signal(t, syscall.SIGHUP)
		end := time.Now().Add(2 * time.Second) // a removal would show within this time
		cluster.Eventually(t, time.Minute, 20*time.Millisecond, "old workers exit", func() bool {
			if body := h.send(http.MethodGet, "/v1/services/web"); !strings.Contains(body, `"port":`+port) {
				t.Fatalf("the server left lookups: %s", body)
			}
			return time.Now().After(end) && strings.Contains(d.Log(), "Worker exiting")
		})
	}

	// An unfinished request delays the exit. It has been accepted once a later one is answered.
	slow := harness.Must[net.Conn](t)(net.Dial("tcp", "127.0.0.1:"+port))
	defer slow.Close()
	(&scriptHost{T: t, agentURL: "http://127.0.0.1:" + port}).await("/", "Hello", true)
	d.Signal(t, syscall.SIGTERM)
	h.await("/v1/agent/services", "web", false)
	slow.Close()
	if state := d.Wait(t, 2*time.Minute); !state.Success() {
		t.Errorf("the server ended with %v", state)
	}
}

func TestNodeThrowsOnUnknownOptions(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "node")
	script := `import assert from 'node:assert'
import { Client } from '` + harness.Must[string](t)(filepath.Abs("../../../../sdk/node/muster.mjs")) + `'
const c = new Client(), job = () => {}
for (const options of [{ dedup_id: 'a' }, 30]) {
  for (const call of [
    () => new Client(options), () => c.request('GET', '/health', options), () => c.watch('k', options).next(),
    () => c.config('k', job, options), () => c.lock('l', job, options), () => c.put('q', 'v', options),
    () => c.work('q', job, options), () => c.publish('t', 'v', options), () => c.subscribe('t', job, options),
  ]) await assert.rejects(async () => call(), /TypeError: (unknown option dedup_id|the options must be)/, String(call))
}
await assert.rejects(c.lookup('web', { port: 'http' }), TypeError)
for (const check of [false, true]) {
  await assert.rejects(c.register('web', 'a', '127.0.0.1', 80, { check, tag: 'a' }), /tag/)
}`
	h := newScriptHost(t)
	node := h.start(h.agentURL, "node", "--input-type=module", "--eval", script)
	if !node.Wait(t, harness.WaitTimeout).Success() {
		t.Error(node.Log())
	}
}
