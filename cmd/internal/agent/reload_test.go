package agent

import (
	"errors"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/pflag"

	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/registrar/source"
)

// When a flag changes, a reload must either apply the change or report that a restart is needed.
// Otherwise the change would be ignored silently.
func TestEveryFlagIsEitherReloadedOrNeedsARestart(t *testing.T) {
	// TestAReloadAppliesAllOrNothing, TestPinsChangeAtAReload and
	// TestNodeDetailsAreRecordedAcrossARestart check that a reload applies these flags.
	reloaded := []string{"log-level", "node-addr", "node-meta", "pin"}
	old := newConfig(allParts()...)
	old.schema.flags.VisitAll(func(f *pflag.Flag) {
		next := newConfig(allParts()...)
		changed := next.schema.flags.Lookup(f.Name).Value
		differs := func(v string) bool { return changed.Set(v) == nil && changed.String() != f.Value.String() }
		if !slices.ContainsFunc([]string{"7777", "true", "false", "used", "none"}, differs) {
			t.Fatalf("no other value for --%s", f.Name)
		}
		if got := old.schema.needRestart(next.schema); slices.Contains(got, f.Name) == slices.Contains(reloaded, f.Name) {
			t.Errorf("after a change of --%s, a restart is needed for %q", f.Name, got)
		}
	})
}

func TestAReloadAppliesAllOrNothing(t *testing.T) {
	f := newFixture(t)
	f.start(withHTTP + withService)
	f.awaitReady()
	const changes = "log-level: debug\nnode-addr: 10.0.0.2\nservices: [{name: api, ports: {http: 80}}]\n"
	for settings, want := range map[string]string{
		changes:                              "cannot change http-listen: restart",
		changes + withHTTP + "max-stale: 1h": "cannot change max-stale",
		changes + withHTTP + "store: {user: 'a:b'}":  "store",
		changes + withHTTP + "dns-lisen: x":          "unknown setting",
		changes + withHTTP + "etcd-prefixes: [a]":    "is configured but has no listen address",
		"log-level: debug\n" + withHTTP:              "names no services",
		"log-level: loud\n" + withHTTP + withService: "--log-level",
	} {
		f.configure(settings)
		f.wantFailure(want, "reload")
		f.awaitProblem(reloadPart, want)
		if cfg := f.agent.registrar.Config(); f.agent.cfg.level.Level() != slog.LevelInfo || len(cfg.Services) != 1 || cfg.Services[0].Name != "web" {
			t.Fatalf("the refused reload of %q changed something", settings)
		}
	}
	f.configure(changes + withHTTP)
	if out, err := f.command("reload"); out != "reloaded\n" || f.agent.cfg.level.Level() != slog.LevelDebug {
		t.Fatalf("reload: %q, %v; log level %v", out, err, f.agent.cfg.level.Level())
	}
	f.awaitNoProblem(reloadPart)
	f.await("the new service replaces the old one", func() bool {
		all := f.registry()
		return strings.Contains(all, "/api/") && strings.Contains(all, "10.0.0.2") && !strings.Contains(all, "/web/")
	})
}

// failingPart is a part of the agent that fails when a reloaded configuration is applied to it.
type failingPart struct {
	recipesPart
	agent *agent
	err   error
}

func (p *failingPart) reload(part) (func(), error) {
	return func() {
		if p.err != nil {
			p.agent.notApplied(p.err)
		}
	}, nil
}

func TestAReloadThatFailsHalfwaySaysSo(t *testing.T) {
	f := newFixture(t)
	f.start("")
	p := &failingPart{agent: f.agent, err: errors.New("no room")}
	f.agent.reloading.Lock()
	f.agent.cfg.parts[0] = p
	f.agent.reloading.Unlock()
	f.wantFailure("only in part: no room", "reload")
	f.awaitProblem(reloadPart, "no room")
	f.agent.reloading.Lock()
	p.err = nil
	f.agent.reloading.Unlock()
	f.done(f.command("reload"))
	f.awaitNoProblem(reloadPart)
}

func TestConfigurationOverridesAServiceFlagAlsoAtAStart(t *testing.T) {
	const flag = "service: ['{name: web, ports: {http: 81}}']\n"
	f := newFixture(t)
	wantSource := func(want string) {
		t.Helper()
		if s := f.agent.registrar.Services(); len(s) != 1 || s[0].Source != want {
			t.Fatalf("got %+v, want one service from %s", s, want)
		}
	}
	f.start(flag + withService)
	f.awaitReady()
	wantSource("config")
	f.configure(flag + "services: []\n")
	f.done(f.command("reload"))
	wantSource(flagsSource)
}

func TestAReloadMovesAServiceToTheDirectoryDespiteABadFile(t *testing.T) {
	const web = "services: [{name: web, ports: {http: 80}, checks: [{ttl: 1h}]}]\n"
	f, dir := newFixture(t), t.TempDir()
	setting := "services-dir: '" + dir + "'\n"
	f.ok(os.WriteFile(filepath.Join(dir, "bad.yaml"), []byte("prots: 1"), 0o600))
	f.start(setting + web)
	r := f.agent.registrar
	for key := range r.Checks() {
		if err := r.Report(key, registry.StatusPassing, ""); err != nil {
			t.Fatal(err)
		}
	}
	f.ok(os.WriteFile(filepath.Join(dir, "web.yaml"), []byte(web), 0o600))
	f.configure(setting + "services: []\n")
	f.wantFailure("only in part", "reload")
	f.awaitProblem(reloadPart, "bad.yaml")
	if s := r.Services(); len(s) != 1 || s[0].Source != source.DirName || s[0].Status() != registry.StatusPassing {
		t.Fatalf("got %+v, want a passing service from the directory", s)
	}
}

func TestAReloadDoesNotMoveAServiceToAFileWithAMistake(t *testing.T) {
	const web = "services: [{name: web, ports: {http: 80}}]\n"
	f, dir := newFixture(t), t.TempDir()
	setting, file := "services-dir: '"+dir+"'\n", filepath.Join(dir, "web.yaml")
	f.start(setting + web)
	f.configure(setting + "services: []\n")
	for _, text := range []string{"{name: web, prots: {http: 80}}", "services: [{name: web}, {name: db, checks: [{tcp: nosuch}]}]"} {
		f.ok(os.WriteFile(file, []byte(text), 0o600))
		f.awaitProblem(source.DirName, "web.yaml")
		f.wantFailure("would be removed", "reload")
		if s := f.agent.registrar.Services(); len(s) != 1 {
			t.Fatalf("%s: got %+v, want the service to stay", text, s)
		}
	}
	f.ok(os.WriteFile(file, []byte(web), 0o600))
	f.done(f.command("reload"))
}

func TestAVerifiedReloadFailsUntilAWrongCheckIsCorrected(t *testing.T) {
	mux := http.NewServeMux()
	mux.HandleFunc("/health", func(http.ResponseWriter, *http.Request) {})
	app := httptest.NewServer(mux)
	defer app.Close()
	checking := func(path string) string {
		return "services: [{name: web, ports: {http: 80}, checks: [{http: '" + app.URL + path + "'}]}]\n"
	}
	f := newFixture(t)
	f.start(checking("/health"))
	f.awaitReady()

	f.configure(checking("/missing"))
	f.wantFailure("404", "reload", "--verify")
	f.done(f.command("reload"))
	f.wantFailure("was applied", "reload", "--verify")

	f.configure(checking("/health"))
	f.done(f.command("reload", "--verify"))
	f.configure("dns-lisen: x")
	f.wantFailure("unknown setting", "reload", "--verify")
}
