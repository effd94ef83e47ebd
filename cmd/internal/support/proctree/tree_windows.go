package proctree

import (
	"os"
	"os/exec"
	"syscall"
	"time"
)

// A Tree is a running command.
type Tree struct {
	process *os.Process
	exited  chan Exit
	gone    chan struct{}
}

// Start starts cmd. The other arguments have no effect on Windows.
func Start(cmd *exec.Cmd, _ bool, _ time.Time) (*Tree, error) {
	cmd.WaitDelay = pipeWait
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	t := &Tree{process: cmd.Process, exited: make(chan Exit, 1), gone: make(chan struct{})}
	go func() {
		defer close(t.gone)
		_ = cmd.Wait() // the result is in cmd.ProcessState
		t.exited <- Exit{Code: cmd.ProcessState.ExitCode(), Signalled: true}
	}()
	return t, nil
}

// Start is the same as the function Start, because the console signals every command.
func (*Relay) Start(cmd *exec.Cmd, onTerminal, _ bool, deadline time.Time) (*Tree, error) {
	return Start(cmd, onTerminal, deadline)
}

func userSignals() []os.Signal { return nil }

// Forward does nothing on Windows.
func (*Tree) Forward(syscall.Signal) {}

// Signal kills the command, unless s is SIGINT, which the console has already sent.
func (t *Tree) Signal(s syscall.Signal) {
	if s != syscall.SIGINT {
		_ = t.process.Kill() // it may have exited
	}
}

// SetDeadline does nothing on Windows.
func (*Tree) SetDeadline(time.Time) {}

// Release does nothing on Windows.
func (*Tree) Release() {}
