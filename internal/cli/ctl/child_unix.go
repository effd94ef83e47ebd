//go:build unix

package ctl

import (
	"cmp"
	"errors"
	"io"
	"os/exec"
	"syscall"
	"time"
)

// A child is a running command together with its descendants.
type child struct {
	cmd      *exec.Cmd
	hasGroup bool // the command has its own process group
}

// newChild prepares cmd to run as a child. On a terminal the command stays in the same process
// group as ctl, so that it can read input and receive Ctrl-C. Without a terminal it gets its own
// process group, which can be signaled as a whole.
func newChild(cmd *exec.Cmd, terminal bool) *child {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !terminal}
	dieWithParent(cmd.SysProcAttr)
	// Do not wait long for pipes that descendants keep open.
	cmd.WaitDelay = time.Second
	return &child{cmd, !terminal}
}

// startWatchdog starts a shell that kills the command's process group if this process is killed.
// Without the shell, the kernel would kill only the command itself. The command's descendants would
// then keep running after "ctl lock" had lost its lock to another client.
//
// The shell starts first, and the command joins the shell's process group. The returned function
// stops the shell. If there is no shell, as in a minimal container, startWatchdog does nothing.
func (c *child) startWatchdog() (end func()) {
	if !c.hasGroup {
		return func() {}
	}
	watchdog := exec.Command("/bin/sh", "-c", `trap "" HUP INT QUIT TERM; read -r _ || kill -s KILL 0`)
	watchdog.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	alive, err := watchdog.StdinPipe() // closed when this process exits
	if err != nil || watchdog.Start() != nil {
		return func() {}
	}
	c.cmd.SysProcAttr.Pgid = watchdog.Process.Pid
	return func() {
		_, _ = io.WriteString(alive, "\n")
		_ = watchdog.Wait()
	}
}

func (c *child) signal(s syscall.Signal) {
	if c.hasGroup {
		// An error means that the group no longer exists.
		_ = syscall.Kill(-cmp.Or(c.cmd.SysProcAttr.Pgid, c.cmd.Process.Pid), s)
		return
	}
	_ = c.cmd.Process.Signal(s)
}

// interrupt forwards a signal that this process received to the child. The signal is taken from the
// error cause. interrupt does nothing if the terminal has already sent SIGINT to the child.
func (c *child) interrupt(cause error) {
	s := signaled{syscall.SIGTERM}
	errors.As(cause, &s)
	if c.hasGroup || s.signal != syscall.SIGINT {
		c.signal(s.signal)
	}
}

// interruptGroup sends SIGINT to this process's group, so that a calling script stops too. A
// terminal does this on Ctrl-C, but not in raw mode.
func interruptGroup() { _ = syscall.Kill(0, syscall.SIGINT) }
