package cluster

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"
	"sync"
	"syscall"
	"time"
)

// A Supervisor restarts a daemon as soon as the test has killed it, and does no other repair. Its
// methods are safe for concurrent use.
type Supervisor struct {
	command func() []string

	mu      sync.Mutex
	daemon  *Daemon
	held    chan struct{} // if not nil, restarts wait until it is closed
	refusal string
	starts  int
}

// NewSupervisor returns a supervisor that calls command for the command line of each start. What
// command reads may be changed without a lock between Down and Up.
func NewSupervisor(d *Daemon, command func() []string) *Supervisor {
	return &Supervisor{daemon: d, command: command}
}

// Run keeps the daemon running until ctx ends, and then kills it. It returns an error as soon as a
// process cannot be started or exits unexpectedly.
func (s *Supervisor) Run(ctx context.Context) error {
	for ctx.Err() == nil {
		p, held, err := s.start()
		if err != nil {
			return err
		}
		if held != nil {
			select {
			case <-held:
			case <-ctx.Done():
			}
			continue
		}
		select {
		case <-p.Done:
		case <-ctx.Done():
			p.Kill()
		}
		if err := s.checkExit(p); err != nil {
			return err
		}
	}
	return nil
}

// start starts a process, or returns the channel to wait for if the daemon is held down.
func (s *Supervisor) start() (p *Process, held <-chan struct{}, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		return nil, s.held, nil
	}
	s.starts++
	err = s.daemon.Exec(s.command()...)
	return s.daemon.Process, nil, err
}

func (s *Supervisor) checkExit(p *Process) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.refusal != "" && p.Cmd.ProcessState.ExitCode() == 1 && strings.Contains(LastLine(p.Log()), s.refusal) {
		s.hold()
		return nil
	}
	return p.Crashed()
}

// hold prevents restarts. The caller must hold s.mu.
func (s *Supervisor) hold() {
	if s.held == nil {
		s.held = make(chan struct{})
	}
}

// ExpectRefusal allows the daemon to exit with status 1 and a last line that contains text. Like a
// failed service, it then stays down until Up is called. An empty text allows no such exit.
func (s *Supervisor) ExpectRefusal(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal = text
}

// Current returns the running process, or nil.
func (s *Supervisor) Current() *Process {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p := s.daemon.Process; p != nil && !p.Ended() {
		return p
	}
	return nil
}

// Starts returns the number of processes that have been started.
func (s *Supervisor) Starts() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.starts
}

// Signal sends a signal that must not end the process. It does nothing if no process is running.
func (s *Supervisor) Signal(tb Failer, sig syscall.Signal) {
	tb.Helper()
	if p := s.Current(); p != nil {
		check(tb, p.signalIfRunning(sig))
	}
}

// End sends a signal that ends the running process, and does not wait for the exit or the restart.
// It returns that process, or nil if there is none.
func (s *Supervisor) End(tb Failer, sig syscall.Signal) *Process {
	tb.Helper()
	p := s.Current()
	if p != nil {
		p.stopped.Store(true)
		check(tb, p.signalIfRunning(sig))
	}
	return p
}

// Down ends the running process with sig, and keeps the daemon down until Up is called. It returns
// the time that the process took to exit.
func (s *Supervisor) Down(tb Failer, sig syscall.Signal, timeout time.Duration) time.Duration {
	tb.Helper()
	began := time.Now()
	s.mu.Lock()
	s.hold()
	s.mu.Unlock()
	if p := s.End(tb, sig); p != nil {
		p.Wait(tb, timeout)
	}
	return time.Since(began)
}

// Up lets the daemon start again.
func (s *Supervisor) Up() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.held != nil {
		close(s.held)
		s.held = nil
	}
}

func (p *Process) signalIfRunning(sig syscall.Signal) error {
	if err := p.Cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("signal %v to %v: %w", sig, p.label(), err)
	}
	return nil
}

// LastLine returns the last line of a program's output.
func LastLine(s string) string {
	s = strings.TrimSuffix(s, "\n")
	return s[strings.LastIndexByte(s, '\n')+1:]
}
