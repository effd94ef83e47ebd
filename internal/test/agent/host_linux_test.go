package agent

import (
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery/httpapi"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A host is a machine with an agent. The test acts as the host's systemd: it waits for the READY
// notification and keeps the agent's sockets open across restarts.
type host struct {
	t         *testing.T
	dir, base string
	dns, http string // addresses; a reboot changes them

	cmd    *exec.Cmd
	log    *program.Output
	notify *net.UnixConn
	kept   map[string]*os.File
}

// newHost starts an agent. The settings argument holds extra lines for the agent's configuration
// file. They are kept when the file is rewritten with other services.
func newHost(t *testing.T, endpoints []string, name, settings string, services ...string) *host {
	h := &host{t: t, dir: t.TempDir(), kept: map[string]*os.File{}}
	h.base = fmt.Sprintf("endpoints: %s\ndata-dir: %s/data\nnode: {name: %s}\ndns-listen: 127.0.0.1:0\nhttp-listen: 127.0.0.1:0\n%s\n",
		strings.Join(endpoints, ","), h.dir, name, settings)
	var err error
	h.notify, err = net.ListenUnixgram("unixgram", &net.UnixAddr{Name: fmt.Sprintf("@muster-test-%d-%p", os.Getpid(), h)})
	must.Do(t, err)
	t.Cleanup(func() {
		h.powerOff()
		h.notify.Close()
		if t.Failed() {
			t.Logf("log of %s:\n%s", name, program.Tail(h.log.String()))
		}
	})
	h.configure(services...)
	h.start()
	return h
}

func service(name, addr string) string {
	return fmt.Sprintf("{name: %s, addr: %s, ports: {http: 80}}", name, addr)
}

func (h *host) file() string { return filepath.Join(h.dir, "agent.yaml") }

func (h *host) configure(services ...string) {
	must.Do(h.t, os.WriteFile(h.file(), []byte(h.base+"services: ["+strings.Join(services, ", ")+"]\n"), 0o600))
}

func (h *host) start() {
	h.t.Helper()
	h.cmd, h.log = exec.Command("sh", "-c", `LISTEN_PID=$$ exec "$0" agent`, muster), program.NewOutput()
	var names []string
	for name, f := range h.kept {
		names, h.cmd.ExtraFiles = append(names, name), append(h.cmd.ExtraFiles, f)
	}
	h.cmd.Env = []string{
		"MUSTER_CONFIG=" + h.file(), "NOTIFY_SOCKET=" + h.notify.LocalAddr().String(),
		fmt.Sprint("LISTEN_FDS=", len(names)), "LISTEN_FDNAMES=" + strings.Join(names, ":"),
	}
	h.cmd.Stderr, h.cmd.SysProcAttr = h.log, program.WithParent()
	must.Do(h.t, h.cmd.Start())
	h.awaitReady()
	eventually(h.t, "the log", "true", func() string { return fmt.Sprint(strings.Contains(h.log.String(), "agent is ready")) })
	h.dns, h.http = h.address("dns-listen"), h.address("http-listen")
}

func (h *host) address(flag string) string {
	return regexp.MustCompile("for=" + flag + ` address=(\S+)`).FindStringSubmatch(h.log.String())[1]
}

func (h *host) awaitReady() {
	must.Do(h.t, h.notify.SetReadDeadline(time.Now().Add(waitTimeout)))
	text, rights := make([]byte, 256), make([]byte, 256)
	for {
		n, size, _, _, err := h.notify.ReadMsgUnix(text, rights)
		must.Do(h.t, err)
		switch state, name, _ := strings.Cut(string(text[:n]), "\nFDNAME="); state {
		case "READY=1":
			return
		case "FDSTOREREMOVE=1":
			h.kept[name].Close()
			delete(h.kept, name)
		case "FDSTORE=1":
			messages, err := syscall.ParseSocketControlMessage(rights[:size])
			must.Do(h.t, err)
			fds, err := syscall.ParseUnixRights(&messages[0])
			must.Do(h.t, err)
			h.kept[name] = os.NewFile(uintptr(fds[0]), name)
		}
	}
}

func (h *host) stop() {
	h.t.Helper()
	must.Do(h.t, h.cmd.Process.Signal(syscall.SIGTERM))
	must.Do(h.t, h.cmd.Wait())
}

func (h *host) restart() { h.stop(); h.start() }
func (h *host) reboot()  { h.powerOff(); h.start() }

func (h *host) powerOff() {
	h.cmd.Process.Kill()
	h.cmd.Wait()
	for _, f := range h.kept {
		f.Close()
	}
	clear(h.kept)
}

// agent runs a subcommand of `muster agent` and returns its output. If the command fails, the
// output includes its exit status.
func (h *host) agent(args ...string) string {
	return run("", append([]string{"agent"}, append(args, "--config", h.file())...)...)
}

// An answer is the result of a lookup. text holds the sorted addresses or an error status. age is
// the age of the data, if the agent reported one.
type answer struct{ text, age string }

func resolve(server, name string) answer {
	if !dns.IsFqdn(name) {
		name += ".svc.muster.internal."
	}
	q := new(dns.Msg).SetQuestion(name, dns.TypeA).SetEdns0(1232, false)
	r, _, err := (&dns.Client{Timeout: waitTimeout}).Exchange(q, server)
	if err != nil {
		return answer{text: err.Error()}
	}
	if r.Rcode != dns.RcodeSuccess {
		return answer{text: dns.RcodeToString[r.Rcode]}
	}
	var addrs []string
	for _, rr := range r.Answer {
		addrs = append(addrs, rr.(*dns.A).A.String())
	}
	a := answer{text: sorted(addrs)}
	for _, o := range r.IsEdns0().Option {
		if e, ok := o.(*dns.EDNS0_EDE); ok && e.InfoCode == dns.ExtendedErrorCodeStaleAnswer {
			a.age = strings.TrimPrefix(e.ExtraText, "age ")
		}
	}
	return a
}

func sorted(items []string) string { return strings.Join(slices.Sorted(slices.Values(items)), " ") }

// request sends an HTTP request on a new connection, so that the client never retries it. header
// holds alternating names and values.
func request(method, server, path, body string, header ...string) (*http.Response, error) {
	q, err := http.NewRequest(method, "http://"+server+path, strings.NewReader(body))
	if err != nil {
		return nil, err
	}
	for pair := range slices.Chunk(header, 2) {
		q.Header.Set(pair[0], pair[1])
	}
	q.Close, q.Host = true, q.Header.Get("Host")
	return (&http.Client{Timeout: 2 * waitTimeout}).Do(q)
}

// call sends an HTTP request and returns the response's status code and body.
func call(method, server, path, body string, header ...string) string {
	r, err := request(method, server, path, body, header...)
	if err != nil {
		return err.Error()
	}
	defer r.Body.Close()
	text, _ := io.ReadAll(r.Body)
	return fmt.Sprint(r.StatusCode, " ", string(text))
}

// lookup looks up a service over HTTP. server may begin with NAME:PASSWORD@.
func lookup(server, name string, header ...string) answer {
	r, err := request("GET", server, "/v1/services/"+name, "", header...)
	if err != nil {
		return answer{text: err.Error()}
	}
	defer r.Body.Close()
	var s httpapi.Service
	if r.StatusCode != http.StatusOK || json.NewDecoder(r.Body).Decode(&s) != nil {
		return answer{text: fmt.Sprint(r.StatusCode)}
	}
	var addrs []string
	for _, in := range s.Instances {
		addrs = append(addrs, in.Endpoints[0].Addr)
	}
	return answer{sorted(addrs), r.Header.Get("Age")}
}

// awaitAddresses waits until both DNS and HTTP lookups of the service return the expected
// addresses. The answers must not be marked as stale.
func (h *host) awaitAddresses(name, want string) {
	h.t.Helper()
	eventually(h.t, name+" by DNS and HTTP", fmt.Sprint(answer{text: want}, answer{text: want}), func() string {
		return strings.Replace(fmt.Sprint(resolve(h.dns, name), lookup(h.http, name)), "NXDOMAIN", "", 1)
	})
}

// awaitStored waits until a file in the data directory contains all the texts.
func (h *host) awaitStored(file string, texts ...string) {
	h.t.Helper()
	eventually(h.t, "missing in "+file, "", func() string {
		data, _ := os.ReadFile(filepath.Join(h.dir, "data", file))
		journal, _ := os.ReadFile(filepath.Join(h.dir, "data", file+".journal"))
		data = append(data, journal...)
		return sorted(slices.DeleteFunc(slices.Clone(texts), func(s string) bool { return strings.Contains(string(data), s) }))
	})
}
