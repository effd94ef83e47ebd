package paste

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

const commandTimeout = time.Minute

// A Shell is a user's terminal on one machine. Its commands find muster in PATH, and share a home
// directory and a working directory, so profiles and data are kept in their default places.
type Shell struct {
	Home string
	Dir  string   // the working directory, initially Home
	Env  []string // additional variables, which take precedence

	bin string
}

// NewShell returns a shell with an empty home directory, in which muster is the given binary.
func NewShell(tb testing.TB, binary string) *Shell {
	tb.Helper()
	home, bin := tb.TempDir(), tb.TempDir()
	if err := os.Symlink(binary, filepath.Join(bin, "muster")); err != nil {
		tb.Fatal(err)
	}
	return &Shell{Home: home, Dir: home, bin: bin}
}

// Start runs a command line without waiting for it. The process ends with the test. Signals reach
// the line's last command, because bash replaces itself with that.
func (s *Shell) Start(tb testing.TB, line string) *cluster.Daemon {
	tb.Helper()
	d := cluster.NewDaemon(line)
	d.WorkDir = s.Dir
	d.Env = append([]string{
		"HOME=" + s.Home,
		"PATH=" + s.bin + string(os.PathListSeparator) + os.Getenv("PATH"),
		program.StateEnv + "=" + filepath.Join(s.Home, "state"),
	}, s.Env...)
	if err := d.Exec("bash", "-c", line); err != nil {
		tb.Fatal(err)
	}
	d.Attach(tb)
	return d
}

// Try runs a command line and returns its standard output and standard error together. The error
// reports an exit status other than zero.
func (s *Shell) Try(tb testing.TB, line string) (string, error) {
	tb.Helper()
	d := s.Start(tb, line)
	if state := d.Wait(tb, commandTimeout); !state.Success() {
		return d.Log(), fmt.Errorf("%s: %v", line, state)
	}
	return d.Log(), nil
}

// Run is like Try, but fails the test if the command fails.
func (s *Shell) Run(tb testing.TB, line string) string {
	tb.Helper()
	out, err := s.Try(tb, line)
	if err != nil {
		tb.Fatalf("%v\n%s", err, out)
	}
	return out
}
