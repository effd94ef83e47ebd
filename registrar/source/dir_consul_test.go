package source

import (
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/registrar"
)

func TestConsulsDirectoryLoadsWithItsSettings(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("consul.hcl", "data_dir = \"/opt/consul\"\nencrypt = \"gossip-secret\"\nconnect { enabled = true }")
		h.write("config.json", `{"acl": {"tokens": {"agent": "acl-secret"}}, "service": {"name": "db", "port": 2, "Token": "service-secret"}}`)
		h.write("comments.hcl", "# server = true")
		h.write("empty.hcl", "\n")
		h.write("empty.json", "{}")
		h.write("web.hcl", `service { name = "web" id = "Web_1" port = 1 }`)
		h.write("a-check.hcl", `check { name = "up" service_id = "Web_1" ttl = "5s" token = "check-secret" }`)
		const all = "db:2/0 web:1/1"
		h.keeps(all, "")
		must.Do(h, h.dir.Check())
		state, err := os.ReadFile(filepath.Join(h.state, "dir"))
		must.Do(h, err)
		saved := string(state)
		for _, file := range h.dir.state.Load() {
			saved += string(file.Data)
		}
		if strings.Contains(saved, "secret") || !strings.Contains(saved, "Web_1") {
			h.Errorf("the state file has %s", saved)
		}

		for _, c := range [][2]string{
			{"\n", "has become empty"},
			{"{}", "has become empty"},
			{`service { name = "web"`, "invalid HCL"},
			{`service { name = "web" id = "Web_1" port = 3 connect { sidecar_service {} } }`, `"connect"`},
		} {
			h.write("web.hcl", c[0])
			h.keeps(all, c[1])
		}
		h.write("a-check.hcl", `# check { name = "up" service_id = "Web_1" ttl = "5s" }`)
		h.write("web.hcl", `log_level = "warn"`)
		h.keeps("db:2/0", "")
	})
}

func TestNodeChecksFromFiles(t *testing.T) {
	onHost(t, func(h *host) {
		want := func(checks, problem string) {
			t.Helper()
			h.keeps("web:1/0", problem)
			var got []string
			for _, c := range h.reg.NodeChecks() {
				got = append(got, c.ID+":"+c.Kind.String())
			}
			if strings.Join(got, " ") != checks || (h.dir.Check() == nil) != (problem == "") {
				t.Fatalf("got node checks %q and %v, want %q", got, h.dir.Check(), checks)
			}
		}
		h.write("web.json", `{"service": {"name": "web", "port": 1}, "check": {"name": "Memory", "ttl": "5s"}}`)
		h.write("node.hcl", `checks = [{ id = "ssh", name = "SSH", tcp = "192.0.2.9:22", interval = "10s" }]`)
		want("Memory:ttl ssh:tcp", "")
		h.write("node.hcl", `check { id = "ssh" http = "no url" }`)
		want("Memory:ttl ssh:tcp", "node.hcl")
		must.Do(h, os.Chmod(filepath.Join(h.files, "node.hcl"), 0o666))
		h.write("node.hcl", `check { id = "ssh" args = ["true"] interval = "10s" }`)
		want("Memory:ttl ssh:tcp", "exec: not allowed")
		h.write("node.hcl", "")
		want("Memory:ttl", "")

		h.write("a.hcl", `check { id = "Memory" tcp = "localhost:1" interval = "10s" }`)
		h.has("web:1/0", `a.hcl: node check "Memory" is also defined`)
		var many string
		for i := range maxNodeChecks {
			many += fmt.Sprintf("check { id = \"c%d\" ttl = \"5s\" }\n", i)
		}
		h.write("a.hcl", many)
		h.has("web:1/0", "at most 32")
		if checks := h.reg.NodeChecks(); len(checks) != maxNodeChecks || checks[0].ID != "Memory" {
			t.Errorf("got %d node checks, beginning with %q", len(checks), checks[0].ID)
		}
	})
}

func TestUnknownSettingIsLogged(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("web.hcl", `service { name = "web" port = 1 } newer { enabled = true }`)
		var log strings.Builder
		OpenDir(h.files, h.reg, slog.New(slog.NewTextHandler(&log, nil))).Reload()
		if strings.Count(log.String(), "keys=newer") != 1 {
			t.Errorf("want one warning, got %q", log.String())
		}
	})
}

func TestRestartKeepsWhichSourceHasANodeCheck(t *testing.T) {
	onHost(t, func(h *host) {
		const file = `check { id = "disk" ttl = "5s" }`
		h.write("node.hcl", file)
		checks := []registrar.NodeCheckConfig{h.reg.NodeChecks()[0].NodeCheckConfig}
		h.write("node.hcl", "")
		must.Do(h, h.reg.SetNodeChecks("other", checks))
		h.write("node.hcl", file)
		h.has("", "already defined")

		h.restart()
		must.Do(h, h.reg.SetNodeChecks("other", checks))
		must.Do(h, h.reg.Set("other", nil))
		h.dir.Reload()
		h.has("", "already defined")

		before := h.dir.conflictStamp()
		must.Do(h, h.reg.SetNodeChecks("other", nil))
		if h.dir.conflictStamp() == before {
			h.Error("the directory does not notice that the conflict has ended")
		}
		h.dir.Reload()
		h.has("", "")
		if got := h.dir.sourceOfNodeCheck("disk"); got != DirName {
			h.Errorf("the check's source is %q", got)
		}
	})
}
