//go:build linux

package platform

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"syscall"

	"github.com/musterhq/muster/internal/base/simbug"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A process is a member, an agent or a link. The same value represents it across restarts.
type process struct {
	w      *world
	name   string
	binary string
	args   []string
	out    *program.Output
	proc   *program.Process // nil while the process is stopped
	// up is true while the process runs and is not frozen.
	up atomic.Bool
}

func (w *world) newProcess(name string, args ...string) *process {
	p := &process{w: w, name: name, binary: muster, args: args, out: program.NewOutput()}
	w.processes = append(w.processes, p)
	return p
}

func (w *world) env() []string {
	// Limit GOMAXPROCS, because dozens of mostly idle processes share the machine.
	return []string{simbug.Env + "=" + string(w.bug), "GOMAXPROCS=2"}
}

func (p *process) start() {
	p.w.logf("start %s", p.name)
	proc, err := program.Start(p.out, p.w.dir, p.w.env(), p.binary, p.args...)
	p.w.must(err)
	p.proc = proc
	p.up.Store(true)
}

func (p *process) kill() {
	p.w.logf("kill %s", p.name)
	p.up.Store(false)
	p.proc.Kill()
	p.proc = nil
}

// stop sends SIGTERM and waits for the exit.
func (p *process) stop() {
	p.w.logf("stop %s", p.name)
	p.up.Store(false)
	p.signal(syscall.SIGTERM)
	if !p.proc.ExitsWithin(settleTime) {
		p.w.violated("%s still runs %v after SIGTERM", p.name, settleTime)
	}
	p.proc = nil
}

func (p *process) freeze() {
	p.w.logf("freeze %s", p.name)
	p.up.Store(false)
	p.signal(syscall.SIGSTOP)
}

func (p *process) thaw() {
	p.w.logf("thaw %s", p.name)
	p.signal(syscall.SIGCONT)
	p.up.Store(true)
}

func (p *process) signal(s syscall.Signal) { p.w.must(p.proc.Cmd.Process.Signal(s)) }

// crashed returns an error if the process has exited on its own.
func (p *process) crashed() error {
	if p.proc == nil || !p.proc.Ended() {
		return nil
	}
	return fmt.Errorf("%s exited (%v):\n%s", p.name, p.proc.Cmd.ProcessState, program.Tail(p.proc.Log()))
}

// close kills the process and saves its output.
func (p *process) close() {
	if p.proc != nil {
		p.proc.Kill()
	}
	// Ignore errors, because the failure report does not depend on the log file.
	_ = os.WriteFile(p.w.path(p.name+".log"), []byte(p.out.String()), 0o600)
}

// command runs the binary to completion and returns its standard output.
func (w *world) command(args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(w.ctx, settleTime)
	defer cancel()
	var stderr strings.Builder
	cmd := exec.CommandContext(ctx, muster, args...)
	cmd.Dir, cmd.Env, cmd.Stderr, cmd.SysProcAttr = w.dir, w.env(), &stderr, program.WithParent()
	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("muster %s: %w: %s", strings.Join(args, " "), err, stderr.String())
	}
	return string(out), nil
}
