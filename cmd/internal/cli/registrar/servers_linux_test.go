package registrar

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/procinfo"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

// proxyFiles configure real servers to listen on PORT, and to pass requests to BACKEND.
var proxyFiles = map[string]string{
	"apache.conf": `LoadModule mpm_${MPM}_module /usr/lib/apache2/modules/mod_mpm_${MPM}.so
LoadModule authz_core_module /usr/lib/apache2/modules/mod_authz_core.so
LoadModule proxy_module /usr/lib/apache2/modules/mod_proxy.so
LoadModule proxy_http_module /usr/lib/apache2/modules/mod_proxy_http.so
PidFile apache.pid
ErrorLog errors
ServerName web
User #65534
Group #65534
Listen 127.0.0.1:PORT
ProxyPass / http://BACKEND/
`,
	"haproxy.cfg": `listen web
  mode http
  bind 127.0.0.1:PORT
  server backend BACKEND
`,
	"package.json": `{"scripts": {"start": "node app.js"}}`,
	"app.js": `const cluster = require('cluster'), http = require('http');
if (cluster.isPrimary) {
  cluster.fork();
  process.on('SIGTERM', () => cluster.disconnect());
} else {
  http.createServer((request, response) => {
    http.get('http://BACKEND' + request.url, {agent: false}, answer => answer.pipe(response));
  }).listen(PORT, '127.0.0.1');
}`,
}

func TestRealServersFinishTheirRequests(t *testing.T) {
	slot.Parallel(t)
	const (
		apache  = `/usr/sbin/apache2 -d "$PWD" -f apache.conf -DFOREGROUND`
		haproxy = "/usr/sbin/haproxy -db -f haproxy.cfg"
	)
	prereq.File(t, "/usr/sbin/apache2")
	prereq.File(t, "/usr/sbin/haproxy")
	prereq.Programs(t, "node", "npm")
	sidecar := online(t)
	for name, c := range map[string]struct {
		script string
		signal syscall.Signal
	}{
		"apache":          {"MPM=event exec " + apache, syscall.SIGTERM},
		"apache-script":   {"MPM=prefork " + apache + "; true", syscall.SIGWINCH},
		"haproxy":         {"exec " + haproxy + " -W", syscall.SIGUSR1},
		"haproxy-script":  {haproxy + "; true", syscall.SIGTERM},
		"npm":             {"exec npm start --offline --no-update-notifier --logs-max=0", syscall.SIGTERM},
		"without-netlink": {"exec node app.js", syscall.SIGTERM},
	} {
		t.Run(name, func(t *testing.T) {
			slot.Parallel(t)
			arrived, release := make(chan struct{}), make(chan struct{})
			backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/slow" {
					close(arrived)
					select {
					case <-release:
					case <-t.Context().Done():
					}
				}
				fmt.Fprint(w, "done")
			}))
			t.Cleanup(backend.Close)

			dir, port := t.TempDir(), freePort(t)
			fill := strings.NewReplacer("PORT", port, "BACKEND", backend.Listener.Addr().String())
			for file, text := range proxyFiles {
				if err := os.WriteFile(filepath.Join(dir, file), []byte(fill.Replace(text)), 0o600); err != nil {
					t.Fatal(err)
				}
			}
			cmd := exec.Command(must.Get(os.Executable()), sidecar(c.script, "--id", name, "--port=main="+port)...)
			cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Setsid: true} // without the test's terminal
			if name == "without-netlink" {
				denyNetlink(t)
			}
			p := start(t, "registrar", cmd)

			addr := "127.0.0.1:" + port
			answers := func() bool { return fetch(addr, "/") == "done" }
			cluster.Eventually(t, waitTimeout, stopPoll, "the server answers", answers)
			result := make(chan string, 1)
			go func() { result <- fetch(addr, "/slow") }()
			select {
			case <-arrived:
			case got := <-result:
				t.Fatalf("the request ended before the stop: %s", got)
			}

			p.signal(t, c.signal)
			p.await(t, "draining")
			cluster.Eventually(t, waitTimeout, stopPoll, "the port closes", func() bool {
				conn, err := net.Dial("tcp", addr)
				return err != nil || conn.Close() != nil
			})
			<-time.After(2 * headStart) // the request must outlast the steps that follow
			close(release)
			if got := <-result; got != "done" {
				t.Errorf("the running request got %q", got)
			}
			p.end(t)
			if p.printed("didn't stop in time") {
				t.Error("the stop timed out")
			}
		})
	}
}

// fetch returns the body of an answer, or the text of an error.
func fetch(addr, path string) string {
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: waitTimeout}
	response, err := client.Get("http://" + addr + path)
	if err != nil {
		return err.Error()
	}
	defer response.Body.Close()

	body, _ := io.ReadAll(response.Body)
	return string(body)
}

// denyNetlink acts like systemd's RestrictAddressFamilies.
func denyNetlink(t *testing.T) {
	t.Helper()
	denyCall(t, unix.SYS_SOCKET, unix.AF_NETLINK)
}

// denyCall makes a system call fail if it has the given first argument. That affects only the
// calling goroutine, whose thread ends with it, and the processes that it starts.
func denyCall(t *testing.T, call uint32, argument int32) {
	t.Helper()
	const load, skipUnless = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	filter := []unix.SockFilter{
		{Code: load, K: 0},
		{Code: skipUnless, K: call, Jf: 3},
		{Code: load, K: 16},
		{Code: skipUnless, K: uint32(argument), Jf: 1},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ERRNO | uint32(unix.EPERM)},
		{Code: unix.BPF_RET, K: unix.SECCOMP_RET_ALLOW},
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) // otherwise the next call fails
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		prereq.Missing(t, "no seccomp", "use a kernel that has it")
	}
}

func TestAnUnreadableSocketTableMayHideConnections(t *testing.T) {
	denyNetlink(t)
	denyCall(t, unix.SYS_OPENAT, unix.AT_FDCWD)
	if !(traffic{ports: []uint16{8080}}).mayBeConnected(nil) {
		t.Error("the port is taken for idle")
	}
}

func TestANameAloneMakesNoKnownServer(t *testing.T) {
	slot.Parallel(t)
	for name, cmd := range map[string]*exec.Cmd{
		"without a handler": exec.Command("sh", "-c", "echo ready; "+idle),
		"written in Go":     exec.Command(os.Args[0], online(t)("echo ready; "+idle)...),
	} {
		cmd.Args[0] = "httpd"
		start(t, "registrar", cmd).await(t, "ready")
		if p, _ := procinfo.Read(cmd.Process.Pid); ownSignal(p) != 0 {
			t.Errorf("a program %s would get %v", name, ownSignal(p))
		}
	}
}
