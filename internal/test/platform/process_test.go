//go:build linux

package platform

import (
	"context"
	"fmt"
	"os/exec"
	"strings"
	"sync/atomic"

	"github.com/musterhq/muster/internal/base/simbug"
	testcluster "github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A process is a member, an agent or a link. The same value represents it across restarts. Its
// methods record each step in the journal.
type process struct {
	daemon *testcluster.Daemon
	w      *world
	name   string
	binary string
	args   []string
	// up is true while the process runs and is not frozen.
	up atomic.Bool
}

func (w *world) newProcess(name string, args ...string) *process {
	p := &process{daemon: testcluster.NewDaemon(name), w: w, name: name, binary: muster, args: args}
	p.daemon.WorkDir, p.daemon.Env = w.dir, w.env()
	w.processes = append(w.processes, p)
	return p
}

func (w *world) env() []string {
	// Limit GOMAXPROCS, because dozens of mostly idle processes share the machine.
	return []string{simbug.Env + "=" + string(w.bug), "GOMAXPROCS=2"}
}

func (p *process) start() {
	p.w.logf("start %s", p.name)
	p.w.must(p.daemon.Exec(append([]string{p.binary}, p.args...)...))
	p.up.Store(true)
}

func (p *process) kill() {
	p.w.logf("kill %s", p.name)
	p.up.Store(false)
	p.daemon.Kill()
}

// stop sends SIGTERM and waits for the exit.
func (p *process) stop() {
	p.w.logf("stop %s", p.name)
	p.up.Store(false)
	p.daemon.Terminate(failer(p.w.violated), settleTime)
}

func (p *process) freeze() {
	p.w.logf("freeze %s", p.name)
	p.up.Store(false)
	p.daemon.Pause(failer(p.w.failed))
}

func (p *process) thaw() {
	p.w.logf("thaw %s", p.name)
	p.daemon.Resume(failer(p.w.failed))
	p.up.Store(true)
}

// A failer makes package cluster end the scenario instead of the test.
type failer func(format string, args ...any)

func (f failer) Helper()                           {}
func (f failer) Fatalf(format string, args ...any) { f(format, args...) }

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
