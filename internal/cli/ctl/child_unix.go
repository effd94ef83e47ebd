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

// child is a running command, and what it started itself.
type child struct {
	cmd *exec.Cmd
	own bool // it has a process group of its own
}

// newChild prepares a command. At a terminal it stays in our process group, so that it can read from it and gets Ctrl-C
// from it; elsewhere it gets its own group, all of which can be ended.
func newChild(cmd *exec.Cmd, terminal bool) *child {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: !terminal}
	dieWithParent(cmd.SysProcAttr)
	// Pipes that descendants keep open mustn't hold up what follows.
	cmd.WaitDelay = time.Second
	return &child{cmd, !terminal}
}

// leaveHeir starts a shell that outlives this program: if that is killed, it kills all that the command started. The
// kernel ends the command alone then, and what it left behind would work on with a lock that another has. The shell is there
// before the command, which joins its process group. The function returned sends it away. Where there is no
// shell, as in a bare container, there is no such care.
func (c *child) leaveHeir() (end func()) {
	if !c.own {
		return func() {}
	}
	heir := exec.Command("/bin/sh", "-c", `trap "" HUP INT QUIT TERM; read -r _ || kill -s KILL 0`)
	heir.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	alive, err := heir.StdinPipe() // ends with this program
	if err != nil || heir.Start() != nil {
		return func() {}
	}
	c.cmd.SysProcAttr.Pgid = heir.Process.Pid
	return func() {
		_, _ = io.WriteString(alive, "\n")
		_ = heir.Wait()
	}
}

func (c *child) signal(s syscall.Signal) {
	if c.own {
		// Gone already, or never ours: either way there is nothing left to do.
		_ = syscall.Kill(-cmp.Or(c.cmd.SysProcAttr.Pgid, c.cmd.Process.Pid), s)
		return
	}
	_ = c.cmd.Process.Signal(s)
}

// interrupt passes on the signal that cause names; the terminal has sent SIGINT to the child itself.
func (c *child) interrupt(cause error) {
	s := signaled{syscall.SIGTERM}
	errors.As(cause, &s)
	if c.own || s.signal != syscall.SIGINT {
		c.signal(s.signal)
	}
}
