package ctl

import (
	"errors"
	"os/exec"
	"syscall"
	"time"
)

// A child is a running command. Windows has no signals, so the command is either killed or left
// running. Its descendants are never killed.
type child struct{ cmd *exec.Cmd }

func newChild(cmd *exec.Cmd, _ bool) *child {
	// Do not wait long for pipes that descendants keep open.
	cmd.WaitDelay = time.Second
	return &child{cmd}
}

// startWatchdog does nothing on Windows, where the command survives if this process is killed.
func (*child) startWatchdog() (end func()) { return func() {} }

func (c *child) signal(syscall.Signal) { _ = c.cmd.Process.Kill() }

// interrupt kills the command, unless the interruption was Ctrl-C. The console has already sent
// Ctrl-C to the command.
func (c *child) interrupt(cause error) {
	s := signaled{syscall.SIGTERM}
	if errors.As(cause, &s); s.signal != syscall.SIGINT {
		c.signal(s.signal)
	}
}

// interruptGroup does nothing, because Windows has no signals.
func interruptGroup() {}
