package clients

import (
	"flag"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/slot"
)

var examplesOutage = flag.Bool("examples", false, "run the examples through an outage, a rolling restart and a restore")

// outageTime is four times the TTL of the examples' sessions.
const outageTime = 40 * time.Second

// Every example keeps running during the outage, the rolling restart and the restore. Another copy
// of each is started during the outage. `make examples-outage` runs this test.
func TestExamplesSurviveAnOutageARollingRestartAndARestore(t *testing.T) {
	if !*examplesOutage {
		t.Skip("takes three minutes: make examples-outage")
	}
	slot.Parallel(t)
	prereq.Programs(t, "curl", "jq", "python3")
	bin := buildExamples(t)
	for _, route := range []string{"directly", "through an agent"} {
		t.Run(route, func(t *testing.T) {
			slot.Parallel(t)
			c := harness.StartCluster(t, 3)
			r := &exampleRig{
				t: t, bin: bin, endpoints: strings.Join(c.Endpoints(), ","),
				admin: harness.Connect(t, c.Endpoints()...),
			}
			r.http = c.Members[0].Client
			if route != "directly" {
				agent := harness.StartClientAgent(t, c)
				r.endpoints, r.http = agent.Etcd, agent.HTTP
			}
			checks := r.launch(exampleServices)
			r.verify("the start", checks)
			for _, event := range []struct {
				name string
				run  func() (commands []exampleCheck)
			}{
				{"the outage", func() []exampleCheck {
					// Kill two members, so that the quorum is lost before the last member goes
					// down.
					c.Members[0].Kill()
					c.Members[1].Kill()
					r.down = true
					checks = append(checks, r.launch(exampleServices)...)
					commands := r.launch(exampleCommands)
					harness.Pause(outageTime / 2)
					c.Members[2].Kill()
					harness.Pause(outageTime / 2)
					r.down = false
					harness.Relaunch(t, c)
					return commands
				}},
				{"the rolling restart", func() []exampleCheck {
					for _, m := range c.Members {
						m.Stop(t)
						m.Start(t)
						c.CatchUp(t)
					}
					return nil
				}},
				{"the restore", func() []exampleCheck { harness.RestoreCluster(t, c); return nil }},
			} {
				commands := r.launch(exampleCommands)
				commands = append(commands, event.run()...)
				c.CatchUp(t)
				r.verify(event.name, append(commands, checks...))
			}
			for _, p := range r.services {
				p.Signal(t, syscall.SIGTERM)
			}
			for _, p := range r.services {
				r.requireSuccess(p)
			}
		})
	}
}

func TestEveryExampleHasACheck(t *testing.T) {
	slot.Parallel(t)
	for _, dir := range goExamples(t) {
		if name := filepath.Base(dir); exampleServices[name] == nil && exampleCommands[name] == nil {
			t.Errorf("examples/%s has no check: add it to exampleServices or exampleCommands", name)
		}
	}
}

// goExamples returns the directories of the examples that are written in Go.
func goExamples(t *testing.T) (dirs []string) {
	t.Helper()
	for _, file := range harness.Must[[]string](t)(filepath.Glob("../../../../examples/*/main.go")) {
		dirs = append(dirs, filepath.Dir(file))
	}
	if len(dirs) == 0 {
		t.Fatal("found no examples")
	}
	return dirs
}

// buildExamples copies the examples into a new module, set up as described in docs/guides/go.md,
// builds them, and returns the directory of the binaries.
func buildExamples(t *testing.T) string {
	t.Helper()
	root, module, bin := harness.Must[string](t)(filepath.Abs("../../../..")), t.TempDir(), t.TempDir()
	for _, dir := range goExamples(t) {
		if err := os.CopyFS(filepath.Join(module, filepath.Base(dir)), os.DirFS(dir)); err != nil {
			t.Fatal(err)
		}
	}
	for _, args := range [][]string{
		{"mod", "init", "example.com/hello"},
		{"mod", "edit", "-replace", "github.com/musterhq/muster=" + root},
		{"mod", "tidy"},
		{"build", "-ldflags=-s -w", "-o", bin + string(filepath.Separator), "./..."},
	} {
		cmd := exec.CommandContext(t.Context(), "go", args...)
		cmd.Dir = module
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("go %v: %v\n%s", args, err, out)
		}
	}
	return bin
}
