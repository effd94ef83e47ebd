package ctl

import (
	"errors"
	"os/exec"
	"syscall"
	"time"
)

// child is a running command. Windows has no signals: it is ended, or left to itself. What it started itself goes on.
type child struct{ cmd *exec.Cmd }

func newChild(cmd *exec.Cmd, _ bool) *child {
	// Pipes that descendants keep open mustn't hold up what follows.
	cmd.WaitDelay = time.Second
	return &child{cmd}
}

// leaveHeir does nothing: nobody ends the command for this program if that is killed.
func (*child) leaveHeir() (end func()) { return func() {} }

func (c *child) signal(syscall.Signal) { _ = c.cmd.Process.Kill() }

// interrupt leaves Ctrl-C to the command, which has had it from the console as well.
func (c *child) interrupt(cause error) {
	s := signaled{syscall.SIGTERM}
	if errors.As(cause, &s); s.signal != syscall.SIGINT {
		c.signal(s.signal)
	}
}
