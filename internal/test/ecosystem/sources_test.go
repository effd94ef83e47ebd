package ecosystem

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
	"github.com/musterhq/muster/sdk/mustertest"
)

// sourceHost is a member together with an agent whose node name is h1.
type sourceHost struct {
	t       *testing.T
	dir     string
	cluster *mustertest.Cluster
	client  *sdk.Client
	agent   *program.Process
}

func newSourceHost(t *testing.T) *sourceHost {
	c := mustertest.Start(t, 1, "--dns-listen=", "--bcrypt-cost=4")
	return &sourceHost{t: t, dir: t.TempDir(), cluster: c, client: c.Client()}
}

func (h *sourceHost) start(env []string, flags ...string) {
	h.agent = launch(h.t, h.dir, env, append([]string{
		muster, "agent", "--data-dir=data", "--node-name=h1", "--node-addr=127.0.0.1", "--lease-ttl=5m", "--endpoints=" + h.cluster.Endpoints()[0],
	}, flags...)...)
	awaitOutput(h.t, h.agent, "agent is ready")
}

func (h *sourceHost) address(flag string) string {
	return regexp.MustCompile(`for=` + flag + ` address=(\S+)`).FindStringSubmatch(h.agent.Log())[1]
}

func (h *sourceHost) run(args ...string) (string, error) {
	cmd := exec.Command(muster, args...)
	cmd.Dir, cmd.Env = h.dir, []string{"MUSTER_DATA_DIR=data", "MUSTER_ENDPOINTS=" + h.cluster.Endpoints()[0]}
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// await calls the function look until its result matches want. It polls slowly because each call
// starts a process or lists keys.
func (h *sourceHost) await(want string, look func() string) {
	h.t.Helper()
	for began := time.Now(); ; time.Sleep(200 * time.Millisecond) {
		if got := look(); strings.Contains(got, want) {
			return
		} else if time.Since(began) > 2*time.Minute {
			h.t.Fatalf("got %s\nwant %s", got, want)
		}
	}
}

func (h *sourceHost) reports(text string) {
	h.t.Helper()
	h.await(text, func() string { out, _ := h.run("agent", "status"); return out })
}

// awaitInstances waits until the store holds exactly these instances, each written as NAME[:PORT]
// STATUS.
func (h *sourceHost) awaitInstances(want ...string) {
	h.t.Helper()
	h.await(fmt.Sprint(slices.Sorted(slices.Values(want)), nil), func() string {
		records, _, err := registry.New(registry.Config{Store: h.client, Workers: true}).List(h.t.Context(), "", "")
		var got []string
		for _, r := range records {
			name := r.Ref.Svc
			for _, e := range r.Instance.Endpoints {
				name += fmt.Sprint(":", e.Port)
			}
			got = append(got, name+" "+registry.Effective(&r.Instance, r.Health, r.Override, false).String())
		}
		slices.Sort(got)
		return fmt.Sprint(got, err)
	})
}

// expectStatus sends a request, written as "USER METHOD PATH BODY", to /v1/agent/services and
// checks the status code. If USER is "-", no credentials are sent.
func (h *sourceHost) expectStatus(code int, request string) {
	h.t.Helper()
	part := strings.SplitN(request+" ", " ", 4)
	url := "http://" + h.address("http-listen") + strings.TrimSuffix("/v1/agent/services"+part[2], "/")
	q, _ := http.NewRequestWithContext(h.t.Context(), part[1], url, strings.NewReader(part[3]))
	q.Close = true
	if part[0] != "-" {
		q.SetBasicAuth(part[0], "p")
	}
	r, err := http.DefaultClient.Do(q)
	if err != nil {
		h.t.Fatal(err)
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(r.Body)
	if r.StatusCode != code {
		h.t.Errorf("%.100s: got %d %s, want %d", request, r.StatusCode, body, code)
	}
}

func TestServiceDirectoryIsWatchedAndBadFileIsHarmless(t *testing.T) {
	slot.Parallel(t)
	h, dir := newSourceHost(t), t.TempDir()
	write(t, dir, "web.yaml", "name: web\nports: {http: 80}")
	write(t, dir, "web.yaml.bak", "name: old")
	db := write(t, dir, "DB.JSON", "\ufeff"+`{"service": {"name": "db", "port": 5432}}`+"\r\n")
	h.start(nil, "--services-dir="+dir)
	h.awaitInstances("db:5432 PASSING", "web:80 PASSING")

	write(t, dir, "web.yaml", "")
	write(t, dir, "copy.yaml", "name: web\nports: {http: 81}")
	write(t, dir, "more.yml", "services: [{name: job}]")
	write(t, dir, "bare.json", `{"name": "bare"}`)
	os.Remove(db)
	script := write(t, t.TempDir(), "script.yaml", "name: script\nchecks: [{exec: [touch, ran]}]")
	os.Chmod(script, 0o666)
	os.Symlink(script, filepath.Join(dir, "script.yaml"))
	h.reports("exec: not allowed")
	h.reports("bare.json: the file defines no service")
	h.reports("copy.yaml: default/web/h1-web is also defined")
	h.awaitInstances("job PASSING", "web:80 PASSING")
	if out, err := h.run("agent", "reload"); err == nil || !strings.Contains(out, "web.yaml: the file defines no service") {
		t.Errorf("reload: %v: %s", err, out)
	}
	if _, err := os.Stat(filepath.Join(h.dir, "ran")); err == nil {
		t.Error("a command ran from a world-writable file")
	}
	os.Chmod(script, 0o644)
	if os.Geteuid() == 0 {
		h.awaitInstances("job PASSING", "script PASSING", "web:80 PASSING")
	}
	h.agent.Kill()
	h.start(nil)
	h.awaitInstances()
}

func TestAgentAPINeitherRunsCommandsNorLendsPermissions(t *testing.T) {
	slot.Parallel(t)
	h := newSourceHost(t)
	for _, command := range []string{
		"user add root:p", "role add root", "user grant-role root root", "user add ann:p", "role add web", "user grant-role ann web",
		"role grant-permission web readwrite /muster/v1/inst/default/web/ --prefix",
		"role grant-permission web readwrite /muster/v1/health/default/web/ --prefix", "auth enable",
	} {
		if out, err := h.run(strings.Fields("ctl " + command)...); err != nil {
			t.Fatal(command, out)
		}
	}
	h.client = h.cluster.Open(sdk.Config{Username: "root", Password: "p"})
	flags := []string{"--http-listen=127.0.0.1:0", "--user=root", "--password-file=" + write(t, h.dir, "password", "p"), "--service=fixed"}
	h.start(nil, flags...)
	h.expectStatus(200, `ann PUT /host:web:80 {"name": "web", "ports": {"http": 80}, "checks": [{"ttl": "1h"}]}`)
	h.expectStatus(204, `ann PUT /host:web:80/checks/ttl`)
	h.expectStatus(200, `root PUT /db {"checks": [{"ttl": "1h"}]}`)
	for code, requests := range map[int][]string{
		400: {`root PUT /x`, `root PUT /x [`, `root PUT /x {"trust": 2}`, `root PUT /x {"id": "y"}`, `root PUT /db/checks/ttl {"state": "critical"}`},
		401: {`- PUT /x {}`, `- GET /`},
		403: {
			`root PUT /x {"checks": [{"exec": ["true"]}]}`, `root PUT /x {"addr": "web.example", "checks": [{"tcp": "` + h.address("http-listen") + `"}]}`,
			`ann PUT /x {}`, `ann PUT /db {"name": "web"}`, `ann DELETE /db`, `ann PUT /db/checks/ttl`, `ann GET /`,
		},
		404: {`root DELETE /h1-fixed`, `root PUT /x/checks/ttl`, `root PUT /db/checks/x`},
		409: {`root PUT /fixed {}`},
		413: {`root PUT /x ` + strings.Repeat("x", 40<<10)},
	} {
		for _, request := range requests {
			h.expectStatus(code, request)
		}
	}
	h.awaitInstances("db STARTING", "fixed PASSING", "web:80 PASSING")

	h.agent.Kill()
	h.start(nil, flags...)
	h.expectStatus(204, `root DELETE /db`)
	h.awaitInstances("fixed PASSING", "web:80 PASSING")
	h.expectStatus(204, `ann PUT /host:web:80/checks/ttl {"status": "warning"}`)
	h.expectStatus(200, `root PUT /crashed {"deregister_after": "1s", "checks": [{"ttl": "1s"}]}`)
	h.reports("/v1/agent/services: 1")
	h.expectStatus(404, `root PUT /crashed/checks/ttl`)

	saved := filepath.Join(h.dir, "data", "api-services.json")
	os.Remove(saved)
	os.Mkdir(saved, 0o700)
	h.expectStatus(507, `root DELETE /host:web:80`)
	h.awaitInstances("fixed PASSING", "web:80 WARNING")
}

func TestASidecarRegistersItsPodAndFollowsAServiceElsewhere(t *testing.T) {
	slot.Parallel(t)
	h := newSourceHost(t)
	write(t, h.dir, "annotations", "kubernetes.io/config.source=\"api\"\nmuster.check.alias=\"db\"\nmuster.name=\"web\"\nmuster.port=\"8080\"")
	h.start([]string{"POD_NAME=h1", "POD_NAMESPACE=shop", "POD_IP=10.1.0.7"}, "--kubernetes-annotations=annotations")
	h.awaitInstances("web:8080 STARTING")
	db, err := discovery.Announce(t.Context(), h.client, discovery.Instance{Svc: "db", Worker: true})
	if err != nil {
		t.Fatal(err)
	}
	defer db.Close(t.Context())
	h.await("h1-shop, PASSING, h1, 10.1.0.7:8080", func() string { out, _ := h.run("ctl", "service", "show", "web"); return out })
	db.Close(t.Context())
	h.awaitInstances("web:8080 CRITICAL")
}

func TestReloadDropsNoQueuedDatagrams(t *testing.T) {
	slot.Parallel(t)
	h, at := newSourceHost(t), cluster.FreeAddr(t)
	write(t, h.dir, "web.yaml", "name: web\nports: {http: 80}")
	h.start(nil, "--services-dir=.", "--dns-listen="+at)
	const name = "web.svc.muster.internal."
	h.await("127.0.0.1", func() string { return fmt.Sprint(addresses(lookup(t, at, name, dns.TypeA))) })
	var wg sync.WaitGroup
	defer wg.Wait()
	done := make(chan struct{})
	defer close(done)
	for range 8 {
		wg.Go(func() {
			for client := (dns.Client{Timeout: time.Minute}); ; {
				if m, _, err := client.Exchange(new(dns.Msg).SetQuestion(name, dns.TypeA), at); err != nil || len(m.Answer) != 1 {
					t.Errorf("a query got %v, %v", m, err)
					return
				}
				select {
				case <-done:
					return
				default:
				}
			}
		})
	}
	for port := range 20 {
		write(t, h.dir, "web.yaml", fmt.Sprintf("name: web\nports: {http: %d}", 81+port))
		if out, err := h.run("agent", "reload"); err != nil {
			t.Fatal(out)
		}
	}
	h.awaitInstances("web:100 PASSING")
}
