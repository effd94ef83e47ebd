package ecosystem

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestTemplatesUpdateFilesAndReportStatus(t *testing.T) {
	prereq.Root(t) // only a file of root's may name commands
	slot.Parallel(t)
	member := startEndpoint(t, "")
	c := startConsulPort(t, member, `templates:
  - {contents: '[{{range service "web"}}{{.ID}}{{end}}]', dest: backends}
  - {contents: '{{key "mode"}}', dest: mode, check: "grep -q good {{.Path}}", command: cp mode reloaded}`)
	agent := func(command string) string {
		out, _ := exec.CommandContext(t.Context(), muster, "agent", command, "--data-dir", filepath.Join(c.dir, "data")).CombinedOutput()
		return string(out)
	}
	expect := func(status, name, content string) {
		t.Helper()
		eventually(t, name+" has "+content+", and the status is "+status, func() bool {
			said := agent("status")
			got, _ := os.ReadFile(filepath.Join(c.dir, name))
			return strings.Contains(said, status) && string(got) == content
		})
	}
	web := func(id string) *os.Process {
		return launch(t, c.dir, nil, muster, "registrar", "run", "--endpoints", member.addr, "--name", "web", "--id", id, "--node", id,
			"--addr", "127.0.0.1", "--port", "80", "--ttl", "3s", "--drain-delay", "0s").Cmd.Process
	}
	first := web("w1")
	c.expect("PUT kv/mode good => 200")
	expect("2 of 2 files current", "backends", "[w1]")
	expect("2 of 2 files current", "reloaded", "good")

	first.Kill()
	c.expect("PUT kv/mode bad => 200")
	expect("failed its check and was not installed", "mode", "good")
	expect("all instances of web expired", "backends", "[w1]")
	t.Log(agent("status"))

	second := web("w2")
	expect("1 of 2", "backends", "[w2]")
	second.Signal(syscall.SIGTERM)
	expect("1 of 2", "backends", "[]")

	if err := os.Chmod(filepath.Join(c.dir, "agent.yaml"), 0o666); err != nil {
		t.Fatal(err)
	}
	if said := agent("reload"); !strings.Contains(said, "root alone") {
		t.Errorf("commands from a world-writable file: %s", said)
	}
	write(t, c.dir, "agent.yaml", "node: {name: h1, addr: 127.0.0.1}\ntemplates: [{contents: new, dest: mode}]")
	t.Log(agent("reload"))
	expect("1 of 1", "mode", "new")
}
