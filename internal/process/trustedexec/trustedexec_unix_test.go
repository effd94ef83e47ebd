//go:build unix

package trustedexec

import (
	"context"
	"errors"
	"os/exec"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/prereq"
)

func TestOnlyRootControlledFilesAreTrusted(t *testing.T) {
	prereq.Root(t) // to change owners
	for script, trusted := range map[string]bool{
		"true": true, "chmod 1777 d": true, "mv d/f g; ln -s ../g d/f": true,
		"chown 1 d/f": false, "chmod g+w d/f": false, "chmod o+w d/f": false, "chown 1 d": false, "chmod 777 .": false,
		"mv d/f g; ln -s ../g d/f; chown -h 1 d/f": false, "mkdir -m 777 e; mv d/f e; ln -s $PWD/e/f d/f": false,
	} {
		cmd := exec.Command("sh", "-ec", "umask 022; chmod 755 .; mkdir d; echo x >d/f; "+script)
		cmd.Dir = t.TempDir()
		if err := cmd.Run(); err != nil {
			t.Fatal(script, err)
		}
		if f, err := ReadFile(cmd.Dir + "/d/f"); err != nil || string(f.Data) != "x\n" || (f.Untrusted == nil) != trusted {
			t.Errorf("%s: got %+v, %v", script, f, err)
		}
	}
}

func TestRunHasNoShellNoPasswordAndBoundedOutput(t *testing.T) {
	t.Setenv("MUSTER_PASSWORD", "secret")
	t.Setenv("MUSTERCTL_PASSWORD", "secret")
	if out, err := Run(t.Context(), []string{"sh", "-c", `echo "$MUSTER_PASSWORD$MUSTERCTL_PASSWORD$0"; seq 100000`, "$HOME;"}); err != nil ||
		len(out) != maxOutput || !strings.HasPrefix(out, "$HOME;\n") {
		t.Errorf("got %.40q, %v", out, err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if _, err := Run(ctx, []string{"sh", "-c", "sleep 600 & wait"}); !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("got %v", err)
	}
}
