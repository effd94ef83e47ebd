package source

import (
	"context"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/membertest"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
	"github.com/musterhq/muster/sdk"
)

// host is a registrar with a Dir and an API as sources, running under synctest.
type host struct {
	*testing.T
	client       *sdk.Client
	files, state string
	addr         string
	denied       bool
	withdrawn    atomic.Value // the service that its user may not register

	reg  *registrar.Registrar
	dir  *Dir
	api  *API
	mux  *http.ServeMux
	stop func()
}

func onHost(t *testing.T, test func(*host)) {
	synctest.Test(t, func(t *testing.T) {
		h := &host{T: t, client: membertest.Open(t).Client(t), files: t.TempDir(), state: t.TempDir(), addr: "192.0.2.7", stop: func() {}}
		h.restart()
		defer func() { h.stop() }()
		test(h)
	})
}

func (h *host) restart() {
	h.stop()
	var err error
	h.reg, err = registrar.Open(h.Context(), registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: h.addr}}, registrar.Options{
		Store: registrar.NewStore(h.client),
		Probe: func(context.Context, registry.Check) probe.Result {
			return probe.Result{Status: registry.StatusCritical}
		},
	})
	must.Do(h, err)
	log, permit := slog.New(slog.DiscardHandler), func(context.Context, string) error {
		if h.denied {
			return sdk.ErrPermissionDenied
		}
		return nil
	}
	h.dir = ResumeDir(h.files, filepath.Join(h.state, "dir"), h.reg, log)
	h.api, err = OpenAPI(APIConfig{
		Registrar: h.reg, Logger: log, File: filepath.Join(h.state, "api"), MayRead: permit, MayWrite: permit,
		Withdrawn: func(_, key string) (bool, bool) { return path.Base(path.Dir(key)) == h.withdrawn.Load(), true },
	})
	must.Do(h, err)
	h.mux = http.NewServeMux()
	must.Do(h, h.api.Mount(func(pattern string, handler http.Handler) error {
		h.mux.Handle(pattern, handler)
		return nil
	}))
	ctx, cancel := context.WithCancel(h.Context())
	go h.api.Run(ctx)
	h.stop = func() { cancel(); synctest.Wait(); h.reg.Abandon() }
}

// write replaces a file, or removes it if text is empty, and reloads the directory.
func (h *host) write(name, text string) {
	path := filepath.Join(h.files, name)
	if text == "" {
		must.Do(h, os.Remove(path))
	} else {
		must.Do(h, os.WriteFile(path, []byte(text), 0o600))
	}
	h.dir.Reload()
}

func (h *host) request(code int, method, id, body string) {
	h.Helper()
	w := httptest.NewRecorder()
	h.mux.ServeHTTP(w, httptest.NewRequest(method, "/v1/agent/services/"+id, strings.NewReader(body)))
	if w.Code != code {
		h.Fatalf("%s %s: got %d %s, want %d", method, id, w.Code, w.Body, code)
	}
}

// has checks the registered services and the reported problems. want lists each service as
// NAME:PORT/CHECKS. problem is a substring of the problems, or "" if none is expected.
func (h *host) has(want, problem string) {
	h.Helper()
	var got []string
	for _, s := range h.reg.Services() {
		got = append(got, fmt.Sprintf("%s:%d/%d", s.Instance.Svc, s.Instance.Endpoints[0].Port, len(s.Checks)))
	}
	problems := strings.Join(append(h.dir.Problems(), h.api.Problems()...), "\n")
	if strings.Join(got, " ") != want || !strings.Contains(problems, problem) || problem == "" && problems != "" {
		h.Fatalf("got %v with problems %q\nwant %s with %q", got, problems, want, problem)
	}
}

// keeps calls h.has before and after a restart.
func (h *host) keeps(want, problem string) {
	h.Helper()
	h.has(want, problem)
	h.restart()
	h.has(want, problem)
	h.dir.Reload()
	h.has(want, problem)
}

func TestRestartKeepsWhichFileWins(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("a.yaml", "{name: db, ports: {http: 1}}")
		h.write("web.yaml", "{name: web, ports: {http: 2}}")
		h.write("web.old.yaml", "{name: web, ports: {http: 3}}")
		h.write("a.yaml", "services: [{name: db, ports: {http: 1}}, {name: web, ports: {http: 4}}]")
		h.keeps("db:1/0 web:2/0", "also defined in")
		h.write("web.yaml", "{name: web, prots: {}}")
		h.keeps("db:1/0 web:2/0", "prots")
		h.write("web.yaml", "")
		h.keeps("db:1/0 web:4/0", "web.old.yaml")
	})
}

func TestRestartKeepsWhichSourceWins(t *testing.T) {
	onHost(t, func(h *host) {
		h.request(200, "PUT", "web", `{"ports": {"http": 1}}`)
		h.write("web.yaml", "{name: web, ports: {http: 2}}")
		h.keeps("web:1/0", "already defined")
		h.request(204, "DELETE", "web", "")
		h.dir.Reload()
		h.keeps("web:2/0", "")
	})
}

func TestAServiceLeavesAndReturnsWithItsGrant(t *testing.T) {
	onHost(t, func(h *host) {
		withdraw := func(service string) {
			h.withdrawn.Store(service)
			<-time.After(2 * sweepEvery)
			synctest.Wait()
		}
		h.request(200, "PUT", "db", `{"ports": {"http": 1}}`)
		h.request(200, "PUT", "web", `{"ports": {"http": 2}}`)
		withdraw("web")
		h.keeps("db:1/0", "")

		// A service that cannot return holds up no other change.
		h.write("web.yaml", "{name: web, ports: {http: 3}}")
		withdraw("db")
		h.has("web:3/0", "already defined")
		h.write("web.yaml", "")
		withdraw("")
		h.keeps("db:1/0 web:2/0", "")
	})
}

func TestCheckInAnotherFileRunsOrHoldsItsServiceBack(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("services.json", `{"services": [{"name": "web", "port": 1}, {"name": "db", "port": 2}]}`)
		h.write("job.yaml", "{name: job, ports: {http: 3}}")
		const all = "db:2/0 job:3/0 web:1/0"
		for _, c := range []struct{ name, text, want, problem string }{
			{"c.json", `{"check": {"name": "up", "service_id": "web", "tcp": "localhost:1"}}`, "db:2/0 job:3/0 web:1/1", ""},
			{"c.json", `{"check": {"name": "up", "service_id": "job", "ttl": "5s"}}`, "db:2/0 job:3/1 web:1/0", ""},
			{"c.json", `{"check": {"name": "up", "service_id": "web", "h2ping": "x"}}`, "db:2/0 job:3/0", "is not registered, because its check"},
			{"c.json", `{"check": {"name": "up", "service_id": "web", "http": "no url"}}`, "db:2/0 job:3/0", "checks[0]"},
			{"c.json", `{"check": {"name": "up", "ServiceID": "web", `, "db:2/0 job:3/0", "is not registered, because its check"},
			{"c.hcl", `check { service_id = "web" }`, "db:2/0 job:3/0", "is not registered, because its check"},
			{"c.json", `{"check": {"name": "up", "service_id": "nosuch", "ttl": "5s"}}`, all, "nosuch"},
			{"c.json", `{"service": {"name": "new", "port": 4}, "check": {"name": "up", "service_id": "nwe", "ttl": "5s"}}`, all, "nwe"},
		} {
			h.write(c.name, c.text)
			h.keeps(c.want, c.problem)
			if err := h.dir.Check(); (err == nil) != (c.problem == "") {
				h.Errorf("%s: Check returned %v", c.text, err)
			}
			h.write(c.name, "")
			h.has(all, "")
		}

		h.write("c.json", `{"check": {"name": "up", "service_id": "web", "ttl": "5s"}}`)
		h.write("c.json", `{"check": {"name": "up", "service_id": "web", "ttl": 5`)
		h.keeps("db:2/0 job:3/0 web:1/1", "c.json")

		h.write("c.json", "")
		path := filepath.Join(h.files, "c.json")
		must.Do(h, os.WriteFile(
			path, []byte(`{"check": {"name": "up", "service_id": "web", "args": ["true"]}}`), 0o600,
		))
		must.Do(h, os.Chmod(path, 0o666))
		h.dir.Reload()
		h.keeps("db:2/0 job:3/0", "commands may only come")
	})
}

func TestDamagedAPIFileKeepsItsGoodEntries(t *testing.T) {
	onHost(t, func(h *host) {
		must.Do(h, os.WriteFile(filepath.Join(h.state, "api"), []byte(
			`{"version":1,"services":{"db":7,"web":"{ports: {http: 1}}","z":"{po`,
		), 0o600))
		h.restart()
		h.keeps("web:1/0", "api.damaged")
	})
}

func TestInvalidSavedServiceIsKeptUntilItIsValidOrDeleted(t *testing.T) {
	onHost(t, func(h *host) {
		for _, id := range []string{"db", "web"} {
			h.request(200, "PUT", id, `{"ports": {"http": 1}, "checks": [{"tcp": "192.0.2.7:1"}]}`)
		}
		h.addr = "192.0.2.8"
		h.restart()
		h.request(200, "PUT", "job", `{"ports": {"http": 2}}`)
		h.denied = true
		h.request(403, "DELETE", "db", "")
		h.denied = false
		h.request(204, "DELETE", "db", "")
		h.keeps("job:2/0", `"web" was not restored`)
		must.Do(h, h.reg.Reload(registrar.Config{Node: registrar.NodeConfig{Name: "h1", Addr: "192.0.2.7"}}))
		<-time.After(sweepEvery + time.Second)
		h.has("job:2/0 web:1/1", "")
	})
}

func TestInvalidCheckKeepsTheLastGoodVersion(t *testing.T) {
	onHost(t, func(h *host) {
		const good = `{"check": {"id": "up", "name": "up", "service_id": "web", "tcp": "localhost:1"}}`
		h.write("web.json", `{"service": {"name": "web", "port": 1}}`)
		h.write("c.json", good)
		h.write("c.json", strings.Replace(good, ":1", ":200000", 1))
		h.keeps("web:1/1", "c.json")
		h.write("c.json", good)
		h.write("a.json", good)
		if problems := h.dir.Problems(); len(problems) == 0 || !strings.Contains(problems[0], "a.json") {
			h.Fatalf("a second check with the same ID: %q", problems)
		}
	})
}

func TestCheckHoldsBackAServiceOfAnotherSource(t *testing.T) {
	onHost(t, func(h *host) {
		want := func(registered string, status registry.Status) {
			h.Helper()
			<-time.After(time.Second)
			if s := h.reg.Status(); fmt.Sprint(s.Registered) != registered || h.reg.Services()[1].Status() != status || s.Ready != status.Serving() {
				h.Fatalf("got %+v, want %s", s, registered)
			}
		}
		h.write("c.json", `{"check": {"name": "up", "service_id": "web", "ttl": "5s"}}`)
		h.request(200, "PUT", "db", `{"ports": {"http": 1}}`)
		h.request(200, "PUT", "web", `{"ports": {"http": 2}}`)
		want("[default/db/h1-db]", registry.StatusCritical)
		h.write("c.json", "")
		want("[default/db/h1-db default/web/h1-web]", registry.StatusPassing)
	})
}

func TestRestartGivesAFileTheInstanceThatLeftTheConfiguration(t *testing.T) {
	onHost(t, func(h *host) {
		services, err := parseYAML([]byte("{name: web, ports: {http: 1}}"))
		must.Do(h, err)
		must.Do(h, h.reg.Reload(registrar.Config{
			Node: registrar.NodeConfig{Name: "h1", Addr: h.addr}, Services: services,
		}))
		h.write("web.yaml", "{name: web, ports: {http: 2}}")
		h.has("web:1/0", "already defined")
		h.restart()
		h.has("web:2/0", "")
	})
}

func TestCopiesOfACheckFileHoldNothingBack(t *testing.T) {
	onHost(t, func(h *host) {
		const check = `{"check": {"id": "up", "service_id": "web", "tcp": "localhost:1"}}`
		h.write("web.json", `{"service": {"name": "web", "port": 1}}`)
		h.write("c.json", check)
		h.write("a.json", check)
		h.keeps("web:1/1", "a.json")
		h.write("d.json", check)
		h.keeps("web:1/1", "d.json")
		h.write("e.json", `{"check": {"id": "other", "service_id": "web", "http": "no url"}}`)
		h.keeps("", "is not registered, because its check")
	})
}

func TestServiceIDOutsideACheckHoldsNothingBack(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("web.json", `{"service": {"name": "web", "port": 1}}`)
		for _, c := range []struct{ name, text, want string }{
			{"x.yaml", `{name: x, prots: 1, service_id: "web"}`, "web:1/0"},
			{"x.json", `{"service": {"name": "x", "port": "", "Meta": {"a": "}", "service_id": "web"}}}`, "web:1/0"},
			{"x.hcl", `service { meta = { service_id = "web" } }`, "web:1/0"},
			{"x.hcl", "# service_id = \"web\"\na = 1 // service_id = \"web\"\n/*\nservice_id = \"web\" */", "web:1/0"},
			{"x.hcl", `check { http = "http://a/ #b" header { a = ["b"] } service_id = "web" }`, ""},
			{"x.json", `{"check": {"name": "up, "http": "http://a", "service_id": "web"}}`, ""},
		} {
			h.write(c.name, c.text)
			h.has(c.want, c.name)
			h.write(c.name, "")
		}
	})
}

func TestRestartWithAnotherPathToTheDirectoryKeepsItsState(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("db.yaml", "{name: db, ports: {http: 1}}")
		h.write("web.yaml", "{name: web, ports: {http: 2}}")
		h.write("a.yaml", "{name: web, ports: {http: 3}}")
		h.write("db.yaml", "nme: db")
		moved := filepath.Join(h.TempDir(), "moved")
		must.Do(h, os.Rename(h.files, moved))
		h.files = moved
		h.keeps("db:1/0 web:2/0", "nme")
	})
}

func TestFileTakesOverSoonAfterTheAPIRegistrationIsDeleted(t *testing.T) {
	onHost(t, func(h *host) {
		ctx, cancel := context.WithCancel(h.Context())
		defer cancel()
		go h.dir.Run(ctx)
		h.request(200, "PUT", "web", `{"ports": {"http": 1}}`)
		h.write("web.yaml", "{name: web, ports: {http: 2}}")
		<-time.After(5 * pollEvery)
		h.request(204, "DELETE", "web", "")
		<-time.After(2 * pollEvery)
		h.has("web:2/0", "")
	})
}
