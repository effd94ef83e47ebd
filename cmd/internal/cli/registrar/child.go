package registrar

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/process/systemd"
	"github.com/musterhq/muster/internal/protocol/removal"
)

// reactionTime is how long after SIGUSR1 or SIGUSR2 the command's exit is attributed to that signal.
const reactionTime = time.Second

// A child is the wrapped command, running in its own process group.
type child struct {
	pid     int
	started time.Time
	done    chan struct{} // closed after the command has exited and mu.status is set

	mu struct { // its lock prevents sending a signal to a process that was already reaped
		sync.Mutex
		ended  bool
		status unix.WaitStatus
		// catchUp, if set, sends the last forwarded signal to the processes that were spared it.
		catchUp func(exit unix.WaitStatus)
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
	attr := &syscall.SysProcAttr{Setpgid: true}
	if inForeground(os.Stdin) {
		// Put the command in the foreground, because a background process group is stopped when it
		// reads from the terminal.
		attr.Foreground, attr.Ctty = true, int(os.Stdin.Fd()) //nolint:gosec // a file descriptor
	}
	path, argv = systemd.Delegate(path, argv)
	p, err := os.StartProcess(path, argv, &os.ProcAttr{Env: env, Files: []*os.File{os.Stdin, os.Stdout, os.Stderr}, Sys: attr})
	if err != nil {
		return nil, &ExitError{Code: 126, Why: fmt.Sprintf("command: %v", err)}
	}
	c := &child{pid: p.Pid, started: time.Now(), done: make(chan struct{})}
	_ = p.Release() // the reap method waits for the process instead
	go c.reap()
	return c, nil
}

// inForeground reports whether f is a terminal with this process group in the foreground.
func inForeground(f *os.File) bool {
	pgrp, err := unix.IoctlGetInt(int(f.Fd()), unix.TIOCGPGRP) //nolint:gosec // a file descriptor
	return err == nil && pgrp == unix.Getpgrp()
}

// reap waits for child processes until the wrapped command has exited. If this process is PID 1, it
// also inherits orphans and must reap them. Those that exit later are left to reapOrphans.
func (c *child) reap() {
	defer close(c.done)
	for {
		var ws unix.WaitStatus
		pid, err := unix.Wait4(-1, &ws, 0, nil)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil, pid == c.pid && (ws.Exited() || ws.Signaled()):
			c.recordExit(ws)
			return
		}
	}
}

// reapOrphans reaps the child processes that have exited. Call it only after the command has exited.
func reapOrphans() {
	for pid := 1; pid > 0; {
		pid, _ = unix.Wait4(-1, nil, unix.WNOHANG, nil) // it fails if there are no children
	}
}

// recordExit stores the command's status. Processes that were spared its last signal get that signal
// now, so that a wrapper script does not leave its program behind.
func (c *child) recordExit(ws unix.WaitStatus) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.mu.ended, c.mu.status = true, ws
	if c.mu.catchUp != nil {
		c.mu.catchUp(ws)
	}
}

// signal forwards s to the command's process group. SIGHUP goes to the command alone, because it asks a
// server to reload, but would kill the server's workers. So does the watchdog's SIGABRT.
func (c *child) signal(s syscall.Signal) {
	c.whileRunning(func() {
		switch s {
		case syscall.SIGHUP:
			c.mu.catchUp = func(unix.WaitStatus) { group(c.pid).signal(s) }
			_ = unix.Kill(c.pid, s)
		case syscall.SIGABRT:
			_ = unix.Kill(c.pid, s)
		case syscall.SIGUSR1, syscall.SIGUSR2:
			spared, sent := group(c.pid).signalHandlers(s), time.Now()
			c.mu.catchUp = func(exit unix.WaitStatus) {
				if exit.Signal() == s || time.Since(sent) < reactionTime {
					signalRunning(spared, s)
				}
			}
		default:
			group(c.pid).signal(s)
		}
	})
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
