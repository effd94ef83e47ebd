package cluster

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/internal/testutil/program"
)

// A Daemon is a program, such as a member or an agent, that a test may stop and start again. Exec
// and Restart must not run concurrently with its other methods; see [Supervisor].
type Daemon struct {
	*Process                 // the latest process, or nil before the first start
	Output   *program.Output // of all its processes
	WorkDir  string
	Env      []string // in addition to PATH

	name string
}

// NewDaemon returns a daemon that has not been started. The name identifies it in failure messages.
func NewDaemon(name string) *Daemon { return &Daemon{name: name, Output: program.NewOutput()} }

// Exec starts a new process and does not wait for it. The previous process must have exited.
func (d *Daemon) Exec(command ...string) error {
	p, err := program.Start(d.Output, d.WorkDir, d.Env, command[0], command[1:]...)
	if err != nil {
		return fmt.Errorf("start %s: %w", d.name, err)
	}
	d.Process = &Process{Process: p, name: d.name}
	return nil
}

// Restart is like Exec with the command line of the previous process.
func (d *Daemon) Restart(tb Failer) {
	tb.Helper()
	check(tb, d.Exec(d.Cmd.Args...))
}

// Attach makes the daemon end with the test. The test then fails if the daemon has printed a stack
// trace, and a failed test logs the end of the daemon's output.
func (d *Daemon) Attach(tb testing.TB) {
	tb.Cleanup(func() {
		d.Kill()
		if err := d.CheckTrace(); err != nil {
			tb.Error(err)
		}
		d.logIfFailed(tb)
	})
}

func (d *Daemon) logIfFailed(tb testing.TB) {
	if tb.Failed() && d.Output.Len() > 0 {
		tb.Logf("output of %s:\n%s", d.name, program.Tail(d.Output.String()))
	}
}

// CheckTrace returns an error if any of the daemon's processes has printed a stack trace.
func (d *Daemon) CheckTrace() error {
	if trace := program.Trace(d.Output.String()); trace != "" {
		return fmt.Errorf("%s printed a stack trace:\n%s", d.name, trace)
	}
	return nil
}

// SaveLog writes the daemon's output to the file NAME.log in dir.
func (d *Daemon) SaveLog(dir string) error {
	return os.WriteFile(filepath.Join(dir, d.name+".log"), []byte(d.Output.String()), 0o600)
}
