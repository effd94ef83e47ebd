package demo

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/cmd/internal/console"
	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/base/chanutil"
)

// A process is a command of this binary that can be killed and started again. It does not outlive
// the demo, even if the demo is killed. Only the method running is safe for concurrent use.
type process struct {
	name string
	dir  string
	args []string
	tree atomic.Pointer[proctree.Tree] // nil before start and after kill
}

func (p *process) logPath() string { return filepath.Join(p.dir, p.name+".log") }

func (p *process) running() bool {
	tree := p.tree.Load()
	return tree != nil && !chanutil.IsClosed(tree.Gone())
}

// start starts the process, unless it is running.
func (p *process) start() error {
	if p.running() {
		return nil
	}
	self, err := os.Executable()
	if err != nil {
		return err
	}
	log, err := os.Create(p.logPath())
	if err != nil {
		return err
	}
	defer log.Close()

	cmd := exec.Command(self, p.args...)
	cmd.Stdout, cmd.Stderr = log, log
	// The user's variables may name a real cluster, and the user's PATH may lack this binary.
	cmd.Env = []string{"HOME=" + p.dir, console.ProgramVariable + "=" + self}

	tree, err := proctree.Start(cmd, false, time.Time{})
	if err != nil {
		return fmt.Errorf("cannot start %s: %w", p.name, err)
	}
	p.tree.Store(tree)
	return nil
}

// kill ends the process without warning, and waits until it is gone.
func (p *process) kill() {
	if tree := p.tree.Swap(nil); tree != nil {
		tree.Signal(syscall.SIGKILL)
		<-tree.Gone()
	}
}

// failure returns an error with the last line of the log if the process has exited by itself.
func (p *process) failure() error {
	if p.tree.Load() == nil || p.running() {
		return nil
	}
	log, _ := os.ReadFile(p.logPath()) // the exit is worth reporting even without it
	lines := strings.Split(strings.TrimSpace(string(log)), "\n")
	return fmt.Errorf("%s has exited: %s", p.name, lines[len(lines)-1])
}
