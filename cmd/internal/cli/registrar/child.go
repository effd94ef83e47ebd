package registrar

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/cmd/internal/support/proctree"
	"github.com/musterhq/muster/internal/process/reaper"
	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// reapRetry is how soon orphans are reaped after an awaited process has hidden them.
const reapRetry = 10 * time.Millisecond

// A child is the wrapped command, running in its own process group.
type child struct {
	pid  int
	done chan struct{} // closed after the command has exited and mu.status is set

	mu struct { // its lock prevents sending a signal to a process that was already reaped
		sync.Mutex
		ended  bool
		status unix.WaitStatus
		// catchUp, if set, sends the last forwarded signal to the processes that were spared it.
		catchUp func(proctree.Exit)
	}
}

// startChild starts the command. If that fails, the error has the exit code that a shell would use:
// 127 if the command is not found, and 126 otherwise.
func startChild(argv, env []string) (*child, error) {
	path, err := exec.LookPath(argv[0])
	if err != nil {
		code := 126
		if errors.Is(err, exec.ErrNotFound) || errors.Is(err, os.ErrNotExist) {
			code = 127
		}
		return nil, &ExitError{Code: code, Why: fmt.Sprintf("command: %v", err)}
	}
	path, argv = systemd.Delegate(path, argv)
	reaper.Adopt() // a daemon then stays among the descendants
	terminal := proctree.SaveTerminal()
	attr := &os.ProcAttr{Env: env, Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}, Sys: proctree.OwnGroup()}
	p, err := os.StartProcess(path, argv, attr)
	if err != nil {
		terminal.Restore(0, proctree.Exit{})
		return nil, &ExitError{Code: 126, Why: fmt.Sprintf("command: %v", err)}
	}
	// The command may hold the terminal, and with "stty tostop", a log line would then suspend this process.
	signal.Ignore(syscall.SIGTTOU)

	c := &child{pid: p.Pid, done: make(chan struct{})}
	_ = p.Release() // the reap method waits for the process instead
	go c.reap(terminal, proctree.CatchSuspensions())
	return c, nil
}

// reap follows the command's state, and collects the orphans that this process adopts. It
// runs until this process exits. One goroutine does all of this, so that it never acts on a
// suspension that it has ended since.
func (c *child) reap(terminal proctree.Terminal, suspensions <-chan os.Signal) {
	changes := make(chan os.Signal, 1)
	signal.Notify(changes, syscall.SIGCHLD)

	for awaited := c.pid; ; {
		if awaited != 0 && c.poll(terminal) {
			awaited = 0
		}
		var retry <-chan time.Time
		if !reaper.Collect(awaited) {
			retry = time.After(reapRetry)
		}

		select {
		case <-changes:
		case <-retry:
		case <-suspensions:
			proctree.SuspendWith(c.pid)
		}
	}
}

// poll handles a change of the command's state, and reports whether the command has exited.
func (c *child) poll(terminal proctree.Terminal) (exited bool) {
	var ws unix.WaitStatus
	switch pid, err := unix.Wait4(c.pid, &ws, unix.WNOHANG|unix.WUNTRACED, nil); {
	case err == nil && pid == 0:
		return false
	case err == nil && !ws.Exited() && !ws.Signaled():
		proctree.FollowSuspension(c.pid, ws.StopSignal())
		return false
	}

	c.mu.Lock()
	defer c.mu.Unlock()

	exit := proctree.ExitOf(syscall.WaitStatus(ws))
	c.mu.ended, c.mu.status = true, ws
	if c.mu.catchUp != nil {
		c.mu.catchUp(exit)
	}
	terminal.Restore(c.pid, exit)
	close(c.done)
	return true
}

// signal forwards s to the command's process group, or to the members for which it is meant.
func (c *child) signal(s syscall.Signal) {
	job := proctree.Job{Command: c.pid, List: group(c.pid).members, SignalAll: group(c.pid).signal}
	c.whileRunning(func() { c.mu.catchUp = job.Forward(s) })
}

// whileRunning calls send, which signals the command, unless the command has exited.
func (c *child) whileRunning(send func()) {
	c.mu.Lock()
	defer c.mu.Unlock()

	if !c.mu.ended {
		c.mu.catchUp = nil // workers may outlive the command while they finish their requests
		send()
	}
}

// exitError returns an error with the command's exit code, or nil if the code is 0. Call it only
// after c.done is closed.
func (c *child) exitError() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	ws := c.mu.status
	switch {
	case ws.Signaled():
		return &ExitError{Code: 128 + int(ws.Signal()), Why: fmt.Sprintf("command ended by signal %d (%v)", int(ws.Signal()), ws.Signal())}
	case ws.ExitStatus() == 0:
		return nil
	default:
		return &ExitError{Code: ws.ExitStatus(), Why: fmt.Sprintf("command exited with status %d", ws.ExitStatus())}
	}
}

// failed reports whether the command's exit was not clean. Call it only after c.done is closed.
func (c *child) failed() bool {
	exit, ok := errors.AsType[*ExitError](c.exitError())
	return ok && !removal.IsCleanExit(exit.Code)
}
