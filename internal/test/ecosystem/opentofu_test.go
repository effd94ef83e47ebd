package ecosystem

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

// tofuConfig needs no provider. An apply holds the state's lock while the file "applying" exists.
const tofuConfig = `
terraform {
  backend "consul" {
    address = %q
    path    = "states/app"
  }
}
variable "size" { default = 1 }
resource "terraform_data" "slow" {
  provisioner "local-exec" {
    command = "touch applying; while test -e applying; do sleep 0.05; done"
  }
}
output "padding" {
  value     = format("%%${var.size}s", "x")
  sensitive = true
}
`

// TestOpenTofuStateLocking stores OpenTofu's state through Consul's API, and checks that an apply
// locks out a second run.
func TestOpenTofuStateLocking(t *testing.T) {
	requireAll(t)
	onBothAgents(t, func(t *testing.T, c consulPort) {
		tofu, dir := prereq.Installed(t, "opentofu/bin/tofu"), t.TempDir()
		env := []string{"HOME=" + dir, "PATH=" + os.Getenv("PATH"), "CHECKPOINT_DISABLE=1", "TF_INPUT=0"}
		write(t, dir, "main.tf", fmt.Sprintf(tofuConfig, c.addr))
		run := func(succeeds bool, args ...string) string {
			t.Helper()
			cmd := exec.CommandContext(t.Context(), tofu, args...)
			cmd.Dir, cmd.Env = dir, env
			out, err := cmd.CombinedOutput()
			if (err == nil) != succeeds {
				t.Fatalf("tofu %v: %v\n%.4000s", args, err, out)
			}
			return string(out)
		}
		run(true, "init")
		apply := launch(t, dir, env, tofu, "apply", "-auto-approve")
		marker := filepath.Join(dir, "applying")
		eventually(t, "the apply runs", func() bool { _, err := os.Stat(marker); return err == nil })
		if out := run(false, "plan"); !strings.Contains(out, "Error acquiring the state lock") || !strings.Contains(out, "OperationTypeApply") {
			t.Errorf("a plan during an apply: %s", out)
		}
		if err := os.Remove(marker); err != nil {
			t.Fatal(err)
		}
		if !apply.ExitsWithin(roleTimeout) || !apply.Cmd.ProcessState.Success() {
			t.Fatal("the apply failed")
		}
		run(true, "plan", "-detailed-exitcode")

		// OpenTofu splits a state into several keys when a transaction is refused as too large.
		for _, size := range []int{900_000, 2} {
			run(true, "apply", "-auto-approve", fmt.Sprintf("-var=size=%d", size))
			if got := len(run(true, "output", "-raw", "padding")); got != size {
				t.Errorf("an output of %d bytes reads back with %d", size, got)
			}
		}
		c.expect(`GET kv/states/?keys => 200 ^\["states/app"\]`)
		c.expect(`GET session/list => 200 ^\[\]`)
	})
}
