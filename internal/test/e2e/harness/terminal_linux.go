package harness

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A TerminalRun is a program on a pseudo-terminal of 80 columns and 24 rows.
type TerminalRun struct {
	*exec.Cmd
	Keyboard *os.File
	output   *program.Output
}

// StartOnTerminal starts muster. If stderr is not nil, the standard error is redirected to it.
func StartOnTerminal(t *testing.T, env []string, stderr io.Writer, args ...string) *TerminalRun {
	t.Helper()
	keyboard, tty := program.OpenTerminal(t)
	defer tty.Close()
	if err := unix.IoctlSetWinsize(int(tty.Fd()), unix.TIOCSWINSZ, &unix.Winsize{Row: 24, Col: 80}); err != nil {
		t.Fatal(err)
	}

	r := &TerminalRun{Cmd: exec.CommandContext(t.Context(), Muster, args...), Keyboard: keyboard}
	r.Args[0], r.Dir, r.Env = "muster", t.TempDir(), append(env, "NO_COLOR=1")
	r.Stdin, r.Stdout, r.Stderr = tty, tty, tty
	if stderr != nil {
		r.Stderr = stderr
	}
	r.SysProcAttr = program.WithParent()
	r.SysProcAttr.Setsid, r.SysProcAttr.Setctty = true, true
	if err := r.Start(); err != nil {
		t.Fatal(err)
	}

	r.output = program.NewLimitedOutput(1 << 16)
	var reading sync.WaitGroup
	reading.Go(func() { io.Copy(r.output, keyboard) })
	t.Cleanup(func() {
		r.Wait()
		reading.Wait()
	})
	return r
}

// Screen returns the last complete frame of a program that redraws the terminal, or else all output.
func (r *TerminalRun) Screen() string {
	frames := strings.Split(r.output.String(), "\x1b[H")
	return strings.NewReplacer("\x1b[K", "", "\x1b[J", "", "\r", "").Replace(frames[max(0, len(frames)-2)])
}

// Await waits until the screen matches a pattern, and returns the submatches.
func (r *TerminalRun) Await(t *testing.T, pattern string) (match []string) {
	t.Helper()
	want := regexp.MustCompile(pattern)
	err := cluster.Poll(t.Context(), time.Minute, 100*time.Millisecond, func() error {
		if match = want.FindStringSubmatch(r.Screen()); match == nil {
			return fmt.Errorf("the screen does not match %q:\n%s", pattern, r.Screen())
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return match
}
