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
	"github.com/musterhq/muster/internal/testutil/slot"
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
	local := []string{"/etc/consul.d", "consul.d", "/opt/consul", "consul-data", "--enroll-file token", ""}
	for name, script := range migrationSteps(t, local...) {
		write(t, dir, name, script)
	}
	write(t, dir, "web.json", codeBlockIn(t, "operate/from-consul.md", "json"))
	runScenario(t, dir, "migration.sh")
}

// migrationSteps returns the shell code of the migration guide. The arguments are pairs of a text and
// its replacement.
func migrationSteps(t *testing.T, replace ...string) map[string]string {
	t.Helper()
	page, err := os.ReadFile("../../../docs/operate/from-consul.md")
	if err != nil {
		t.Fatal(err)
	}
	names := []string{
		"prepare", "copy-keys", "start-agent", "keep-copying", "copy-external", "compare", "list-locks",
		"copy-keys-again", "copy-once",
	}
	blocks := regexp.MustCompile("(?s)```(?:ba)?sh\n(.*?)```").FindAllStringSubmatch(string(page), -1)
	if len(blocks) != len(names) {
		t.Fatalf("the guide has %d scripts, want %q", len(blocks), names)
	}

	steps, local := map[string]string{}, strings.NewReplacer(append(replace, "sudo -E ", "")...)
	for i, name := range names {
		steps[name] = strings.TrimSpace(local.Replace(blocks[i][1]))
	}
	return steps
}

// TestCopyAndCompareWithConsul checks what `muster from-consul` leaves alone, and what it reports.
func TestCopyAndCompareWithConsul(t *testing.T) {
	slot.Parallel(t)
	runScenario(t, t.TempDir(), "copy.sh", "CONSUL="+findConsul(t))
}

// TestAFailoverByTagsIsReportedOrFollowed also checks the guide's roles and token.
func TestAFailoverByTagsIsReportedOrFollowed(t *testing.T) {
	slot.Parallel(t)
	dir := t.TempDir()
	for name, script := range migrationSteps(t, "/etc/consul.d", "consul.d", "/opt/consul", "consul-data") {
		write(t, dir, name, script)
	}
	runScenario(t, dir, "failover.sh", "CONSUL="+findConsul(t))
}

func TestTheConsulGuideMovesReadersOfKeysWithTheirWriters(t *testing.T) {
	page, err := os.ReadFile("../../../docs/operate/from-consul.md")
	if err != nil {
		t.Fatal(err)
	}
	const order = `(?s)Leave programs that read keys at Consul.*Stop the programs that write.*--prune` +
		`.*Point the programs that read keys.*Point the writers.*programs that register and also look up`
	if !regexp.MustCompile(order).Match(page) {
		t.Errorf("the guide's steps do not match %s", order)
	}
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
