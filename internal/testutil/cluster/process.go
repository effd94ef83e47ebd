package cluster

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/testutil/program"
)

// A Failer ends a test. It is a [testing.TB], or a harness that reports failures in its own way.
type Failer interface {
	Helper()
	Fatalf(format string, args ...any)
}

func check(tb Failer, err error) {
	tb.Helper()
	if err != nil {
		tb.Fatalf("%v", err)
	}
}

// A Process is one run of a program. It remembers whether the test has ended it, so that any other
// exit can be reported as a crash. Its methods are safe for concurrent use.
type Process struct {
	*program.Process
	name    string // empty for the name of the program's file
	stopped atomic.Bool
}

func (p *Process) label() string {
	if p.name != "" {
		return p.name
	}
	return filepath.Base(p.Cmd.Path)
}

// Signal sends sig, and fails the test if the process has exited.
func (p *Process) Signal(tb Failer, sig syscall.Signal) {
	tb.Helper()
	if err := p.Cmd.Process.Signal(sig); err != nil {
		tb.Fatalf("signal %v to %v: %v", sig, p.label(), err)
	}
}

// Pause sends SIGSTOP and waits until the process is suspended. On Windows it fails the test.
func (p *Process) Pause(tb Failer) {
	tb.Helper()
	p.Signal(tb, sigStop)
	awaitStop(p.Cmd.Process.Pid)
}

// Resume continues the process after Pause.
func (p *Process) Resume(tb Failer) {
	tb.Helper()
	p.Signal(tb, sigContinue)
}

// Wait waits for the process to exit and returns its state.
func (p *Process) Wait(tb Failer, timeout time.Duration) *os.ProcessState {
	tb.Helper()
	if !p.ExitsWithin(timeout) {
		tb.Fatalf("%v still runs after %v; output:\n%s", p.label(), timeout, program.Tail(p.Log()))
	}
	return p.Cmd.ProcessState
}

// Await waits until the process has printed text.
func (p *Process) Await(tb Failer, timeout time.Duration, text string) {
	tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	if err := p.AwaitLine(ctx, text); err != nil {
		tb.Fatalf("%v: %v", p.label(), err)
	}
}

// Terminate sends SIGTERM, waits for the process to exit and returns its state.
func (p *Process) Terminate(tb Failer, timeout time.Duration) *os.ProcessState {
	tb.Helper()
	p.stopped.Store(true)
	p.Signal(tb, syscall.SIGTERM)
	return p.Wait(tb, timeout)
}

// Kill sends SIGKILL and waits for the process to exit. It does nothing if p is nil.
func (p *Process) Kill() {
	if p != nil {
		p.stopped.Store(true)
		p.Process.Kill()
	}
}

// Stopped reports whether p is nil, or has been killed or terminated by the test.
func (p *Process) Stopped() bool { return p == nil || p.stopped.Load() }

// Crashed returns an error if the process has exited although the test did not stop it.
func (p *Process) Crashed() error {
	if p == nil || !p.Ended() || p.Stopped() {
		return nil
	}
	return fmt.Errorf("%v exited unexpectedly (%v); output:\n%s", p.label(), p.Cmd.ProcessState, program.Tail(p.Log()))
}
