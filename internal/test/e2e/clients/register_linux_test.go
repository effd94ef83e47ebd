package clients

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// A scriptServer is a running server.py or server.mjs of testdata/apps.
type scriptServer struct {
	*cluster.Daemon
	addr, path string // the path is that of its instance
}

func (h holdScript) serve(server, id, mode string) scriptServer {
	addr := cluster.FreeAddrOn(h.T, "127.0.0.1")
	_, port, _ := strings.Cut(addr, ":")
	d := h.start(server, h.program, strings.Replace(h.file, "hold", "server", 1), id, port, mode)
	if mode == "check" && (server == h.agentURL || server == h.agentSocket) {
		id = "h1-web-" + id
	}
	return scriptServer{d, addr, "/v1/services/web/instances/" + id}
}

// serveOnEveryRoute returns servers that get traffic.
func (h holdScript) serveOnEveryRoute() (all []scriptServer) {
	for name, server := range map[string]string{"member": h.memberURL, "agent": h.agentURL, "unix": h.agentSocket} {
		for _, mode := range []string{"lease", "check"} {
			all = append(all, h.serve(server, name+"-"+mode, mode))
		}
	}
	for _, s := range all {
		s.Await(h.T, time.Minute, "serving")
		h.await(s.path, `"status":"PASSING"`, true)
	}
	return all
}

func TestScriptsServeUntilCachedAnswersHaveExpired(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		all, began := h.serveOnEveryRoute(), time.Now()
		for _, s := range all {
			s.Signal(h.T, syscall.SIGTERM)
		}
		for _, s := range all {
			h.await(s.path, `"status":"DRAINING"`, true)
		}
		for ; time.Since(began) < 5*time.Second; time.Sleep(200 * time.Millisecond) {
			for _, s := range all {
				if (&scriptHost{T: h.T, agentURL: "http://" + s.addr}).send(http.MethodGet, "/") == "" {
					h.Fatalf("%s stopped serving after %v", s.path, time.Since(began))
				}
			}
		}
		for _, s := range all {
			s.Wait(h.T, time.Minute)
			h.await(s.path, "is not registered", true)
		}
	})
}

func TestKilledScriptsLeaveLookupsLongBeforeTheirLeasesEnd(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		all := h.serveOnEveryRoute()
		if h.program == "python3" {
			parent := h.serve(h.memberURL, "parent", "fork")
			parent.Await(h.T, time.Minute, "serving")
			all = append(all, parent)
		}
		time.Sleep(time.Second) // nothing shows that a request for presence has been accepted

		member := registry.RemoteNode(harness.Must[string](h.T)(os.Hostname()), "")
		for _, s := range all {
			node := "h1"
			if strings.Contains(s.path, "member") || strings.Contains(s.path, "parent") {
				node = member
			}
			h.await(s.path, fmt.Sprintf(`"node":%q`, node), true)
			s.Signal(h.T, syscall.SIGKILL)
			h.await(s.path, `"status":"PASSING"`, false)
		}
	})
}

func TestScriptsDeregisterBeforeTheyWaitAtAServerThatCannotDrain(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		var held atomic.Int32
		proxy := h.newProxy()
		released := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
			body, _ := io.ReadAll(q.Body)
			switch q.Body = io.NopCloser(bytes.NewReader(body)); {
			case strings.HasSuffix(q.URL.Path, "/presence"):
				held.Add(1)
				http.Error(w, `{"error":"there is no route"}`, http.StatusNotFound)
			case bytes.Contains(body, []byte("draining")):
				w.WriteHeader(http.StatusBadRequest)
			default:
				proxy.ServeHTTP(w, q)
			}
		}))
		defer released.Close()

		s := h.serve(released.URL, "one", "lease")
		s.Await(h.T, time.Minute, "serving")
		began := time.Now()
		s.Signal(h.T, syscall.SIGTERM)
		h.await(s.path, "is not registered", true)
		s.Wait(h.T, time.Minute)
		if time.Since(began) < 6*time.Second || held.Load() > 1 {
			h.Errorf("the program ended after %v and %d requests for presence", time.Since(began), held.Load())
		}
	})
}

func TestAnErrorInPythonsBlockDeregistersWithoutADelay(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	h := newScriptHost(t)
	const script = `import muster
with muster.Client().register("web", "one", "127.0.0.1", 1, drain_delay=3600):
    raise ValueError("broken")`
	if d := h.start(h.memberURL, "python3", "-c", script); d.Wait(t, time.Minute).Success() {
		t.Error("the error was lost")
	}
	h.await("/v1/services/web/instances/one", "is not registered", true)
}

func TestAForkAfterPythonsRegisterDoesNotInheritItsPresence(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	h := newScriptHost(t)
	const script = `import muster, os, socket, time
connect = socket.create_connection
socket.create_connection = lambda *args: (connect(*args), time.sleep(0.3))[0]  # as slow as a TLS handshake
with muster.Client().register("web", "one", "127.0.0.1", 1, ttl=300):
    time.sleep(0.1)
    if os.fork() == 0:
        os.closerange(1, 3)
    else:
        time.sleep(1)  # nothing shows that a request for presence has been accepted
        print("forked", flush=True)
    time.sleep(25)`
	d := h.start(h.memberURL, "python3", "-c", script)
	d.Await(t, time.Minute, "forked")
	d.Signal(t, syscall.SIGKILL)
	h.await("/v1/services/web/instances/one", `"status":"SUSPECT"`, true)
}

func TestARegistrationKeepsPythonsHabitsOnSIGTERM(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	h := newScriptHost(t)
	wants := map[string]string{
		"chain": "exit status 3", "polite": "exit status 3", "parent": "exit status 3", "native": "exit status 143",
		"finish": "signal: terminated", "restore": "signal: terminated",
	}
	programs := map[string]*cluster.Daemon{}
	for habit := range wants {
		programs[habit] = h.start(h.memberURL, "python3", "testdata/apps/signals.py", habit)
	}
	for habit, d := range programs {
		if habit != "parent" {
			d.Await(t, time.Minute, "waiting")
			d.Signal(t, syscall.SIGTERM)
		}
	}
	for habit, d := range programs {
		if got := d.Wait(t, time.Minute).String(); got != wants[habit] {
			t.Errorf("%s ended with %q, want %q", habit, got, wants[habit])
		}
	}
}

func TestAScriptThatHandlesSIGTERMDrainsItsInstancesTogether(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		command := []string{"python3", "-c", `import muster, signal, sys, time
signal.signal(signal.SIGTERM, lambda *_: sys.exit())
register = lambda name, client=muster.Client(): client.register("web", name, "127.0.0.1", 1, drain_delay=3600)
with register("outer"), register("inner"):
    print("waiting", flush=True)
    time.sleep(3600)`}
		if h.program == "node" {
			command = []string{"node", "--input-type=module", "--eval", `
				import { Client } from '../../../../sdk/node/muster.mjs'
				const client = new Client()
				const register = (name) => client.register('web', name, '127.0.0.1', 1, { drainDelay: 3600 })
				const [outer, inner] = [await register('outer'), await register('inner')]
				process.on('SIGTERM', () => inner().then(outer))
				setTimeout(() => {}, 3600_000)
				console.log('waiting')`}
		}
		d := h.start(h.memberURL, command...)
		d.Await(h.T, time.Minute, "waiting")
		d.Signal(h.T, syscall.SIGTERM)
		h.await("/v1/services/web/instances/outer", `"status":"DRAINING"`, true)
		d.Signal(h.T, syscall.SIGKILL)
	})
}

func TestPythonDrainsItsOtherInstancesOnlyIfTheProgramEnds(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3")
	h := newScriptHost(t)
	const script = `import muster, signal, sys, threading, time
signal.signal(signal.SIGINT, signal.default_int_handler)  # a background job ignores it
client = muster.Client()
def job():
    with client.register("web", "job", "127.0.0.1", 1, drain_delay=0):
        sys.exit()
register = lambda name: client.register("web", name, "127.0.0.1", 1, drain_delay=3600)
with register("outer"), register("inner"):
    (thread := threading.Thread(target=job)).start()
    thread.join()
    print("waiting", flush=True)
    time.sleep(3600)`
	d := h.start(h.memberURL, "python3", "-c", script)
	d.Await(t, time.Minute, "waiting")
	h.await("/v1/services/web/instances/job", "is not registered", true)
	h.await("/v1/services/web/instances/outer", `"status":"PASSING"`, true)

	d.Signal(t, syscall.SIGINT)
	h.await("/v1/services/web/instances/outer", `"status":"DRAINING"`, true)

	d.Signal(t, syscall.SIGINT) // skips both waits
	h.await("/v1/services/web/instances/outer", "is not registered", true)
	d.Wait(t, time.Minute)
}

func TestAScriptsRequestForAnotherHostGetsNoNode(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		const path, body = "/v1/services/db/instances/a", `{"endpoints": [{"addr": "db.example", "port": 1}]}`
		command := []string{"python3", "-c", fmt.Sprintf(`import muster
muster.Client().request("PUT", %q, %s)`, path, body)}
		if h.program == "node" {
			command = []string{"node", "--input-type=module", "--eval", fmt.Sprintf(`
				import { Client } from '../../../../sdk/node/muster.mjs'
				await new Client().request('PUT', %q, { body: %s })`, path, body)}
		}
		h.start(h.memberURL, command...).Wait(h.T, time.Minute)
		h.await(path, "db.example", true)
		h.await(path, `"node"`, false)
	})
}

func TestScriptsSayThatAServerIsSilent(t *testing.T) {
	slot.Parallel(t)
	forEachHoldScript(t, func(h holdScript) {
		silent := harness.Must[net.Listener](h.T)(net.Listen("tcp", "127.0.0.1:0"))
		defer silent.Close()
		command := []string{"python3", "-c", `import muster; muster.Client().lookup("web")`}
		if h.program == "node" {
			command = []string{"node", "--input-type=module", "--eval", `
				import { Client } from '../../../../sdk/node/muster.mjs'
				await new Client().lookup('web')`}
		}
		h.start("http://"+silent.Addr().String(), command...).Await(h.T, time.Minute, "has not responded for 3 s")
	})
}
