package source

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/registry"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
)

// Release 0.10.0 wrote the sample for diskService, and for a file with a misspelled key.
func TestSavedVersionsKeepTheirMeaning(t *testing.T) {
	const (
		diskService = "{name: disk, ports: {http: 80}, checks: [{exec: [sh, -c, exit 1]}]}\n"
		misspelled  = `{"service": {"name": "web", "port": 81}, "chekcs": [{"id": "up", "ttl": "5s"}]}`
		all         = "disk:80/1 web:81/0"
	)
	prereq.Root(t)
	sample := must.Get(os.ReadFile("testdata/services-dir-0.10.0.json"))

	onHost(t, func(h *host) {
		expect := func(want registry.Status) {
			t.Helper()
			h.keeps(all, "chekcs")
			check := h.reg.Services()[0].Checks[0].Check
			if got := new(probe.Prober).Probe(h.Context(), check); got.Status != want {
				h.Errorf("got %+v, want %v", got, want)
			}
		}
		must.Do(h, os.WriteFile(filepath.Join(h.state, "dir"), sample, 0o600))
		must.Do(h, os.WriteFile(filepath.Join(h.files, "disk.yaml"), []byte("{"), 0o600))
		must.Do(h, os.WriteFile(filepath.Join(h.files, "web.json"), []byte(misspelled), 0o600))
		h.restart()
		expect(registry.StatusWarning)

		h.write("disk.yaml", diskService)
		expect(registry.StatusCritical)
		h.write("disk.yaml", "{")
		expect(registry.StatusCritical)
	})
}

func TestADefinitionIsNeverHalfRead(t *testing.T) {
	const check, db = `{"id": "up", "tcp": "127.0.0.1:1"}`, `"service": {"name": "db", "port": 2}`
	onHost(t, func(h *host) {
		h.write("web.yaml", "{name: web, ports: {http: 1}}")
		for text, problem := range map[string]string{
			`{"name": "db", "port": 2, "checks": [` + check + `]}`:          `"name"`,
			`{"Name": "db", "Check": {"TTL": "5s"}}`:                        `"Name"`,
			`{"id": "db", "datacenter": "dc1", "check": ` + check + `}`:     `"id"`,
			`{"service_name": "db", "check": ` + check + `}`:                `"service_name"`,
			`{"name": "db", "services": [], "check": ` + check + `}`:        `"name"`,
			`{"_service": {"name": "db"}, "check": ` + check + `}`:          `"_service"`,
			`{"_service_old": {"id": "db"}, "check": ` + check + `}`:        `"_service_old"`,
			`{"srv": {"name": "db"}, "check": ` + check + `}`:               `"srv"`,
			`{` + db + `, "chekcs": [` + check + `]}`:                       `"chekcs"`,
			`{` + db + `, "cheks": {"up": ` + check + `}}`:                  `"cheks"`,
			`{` + db + `, "health_check": {"http": "http://localhost/up"}}`: `"health_check"`,
			`{` + db + `, "tags": ["v2"]}`:                                  `"tags"`,
			`{"datacenter": "dc1", "cheks": [` + check + `]}`:               `"cheks"`,
		} {
			h.write("db.json", text)
			h.has("web:1/0", problem)
			if checks := h.reg.NodeChecks(); len(checks) > 0 {
				h.Errorf("%s: got the node checks %+v", text, checks)
			}
		}

		h.write("db.json", `{`+db+`, "chek": {"id": "up", "service_id": "web", "ttl": "5s"}}`)
		h.has("", "its check in")
	})
}

func TestSettingsAndCommentsMayAccompanyDefinitions(t *testing.T) {
	onHost(t, func(h *host) {
		h.write("web.json", `{"name": "the shop", "_meta": {"by": "x"}, "service": {"name": "web", "port": 1}}`)
		h.write("node.json", `{"node_name": "h1", "ports": {"http": 8500}, "check_update_interval": "1m",
			"_check": {"name": "disk", "ttl": "1s"}, "_service": "none on this host",
			"newer": {"enabled": true, "interval": "1s"}, "check": {"name": "disk", "ttl": "5s"}}`)
		h.keeps("web:1/0", "")
		if checks := h.reg.NodeChecks(); len(checks) != 1 {
			h.Errorf("got the node checks %+v, want one", checks)
		}
	})
}
