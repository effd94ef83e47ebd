package ecosystem

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// TestConsulMigrationLosesNothing runs the commands of the migration guide against a real Consul
// server, while a client resolves services through dnsmasq. The steps and their checks are in
// testdata/consul/migration.sh.
func TestConsulMigrationLosesNothing(t *testing.T) {
	requireAll(t)
	dir := t.TempDir()
	for name, path := range map[string]string{"consul": findConsul(t), "dnsmasq": prereq.Program(t, "dnsmasq")} {
		if err := os.Symlink(path, filepath.Join(dir, name)); err != nil {
			t.Fatal(err)
		}
	}
	page, err := os.ReadFile("../../../docs/operate/from-consul.md")
	if err != nil {
		t.Fatal(err)
	}
	names := []string{"copy-keys", "start-agent", "copy-host", "keep-copying", "copy-external", "compare", "list-locks", "copy-keys-again"}
	blocks := regexp.MustCompile("(?s)```(?:ba)?sh\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) != len(names) {
		t.Fatalf("the guide has %d scripts, want %q", len(blocks), names)
	}
	local := strings.NewReplacer("/etc/consul.d", "consul.d", "/opt/consul", "consul-data")
	for i, name := range names {
		if err := os.Chmod(write(t, dir, name, local.Replace(blocks[i][1])), 0o700); err != nil {
			t.Fatal(err)
		}
	}
	write(t, dir, "web.json", codeBlockIn(t, "operate/from-consul.md", "json"))
	runScenario(t, dir, "migration.sh")
}

// runScenario runs a script of testdata/consul in dir, in its own network and PID namespaces, so
// that its programs reach no other host and end with it. Programs in dir come first in PATH.
func runScenario(t *testing.T, dir, name string, env ...string) {
	t.Helper()
	prereq.Namespaces(t)
	prereq.Programs(t, "curl", "dig", "jq", "python3")
	scripts, err := filepath.Abs("testdata/consul")
	if err == nil {
		err = os.Symlink(muster, filepath.Join(dir, "muster"))
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.CommandContext(t.Context(), "unshare", "-rn", "--kill-child", "--pid", "--fork", "--mount-proc",
		"bash", "-c", `. "$0/scenario.sh"; . "$0/$1"`, scripts, name)
	cmd.Dir, cmd.Env = dir, append(env, "HOME="+dir, fmt.Sprintf("PATH=%s:%s", dir, os.Getenv("PATH")))
	out, err := cmd.CombinedOutput()
	t.Logf("%s", out)
	if err != nil {
		t.Error(err)
	}
}
