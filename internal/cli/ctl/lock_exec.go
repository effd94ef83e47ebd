package ctl

import (
	"context"
	"errors"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/musterhq/muster/sdk"
)

// These constants control how often the session is checked while a child runs, and when the child
// is signaled.
const (
	checksPerTTL     = 50
	maxCheckInterval = 250 * time.Millisecond // maximum time between two checks
	// SIGTERM is sent TTL/5 before the session's deadline. Renewals are due every TTL/3, so at that
	// point a renewal is overdue.
	termTTLDivisor = 5
	killTTLDivisor = 10 // SIGKILL is sent TTL/10 before the deadline
)

// runInSession runs cmd and stops it before the session's lease can expire. It forwards SIGINT and
// SIGTERM to the command. The returned error carries the command's exit code.
func (v *invocation) runInSession(ctx context.Context, s *sdk.Session, cmd *exec.Cmd) error {
	return v.runWhile(ctx, s, s.Context(), cmd)
}

// runWhile is like runInSession, but also stops the command when the context in the argument held
// is done. That context ends when the lock, or a similar resource, is lost.
func (v *invocation) runWhile(ctx context.Context, s *sdk.Session, held context.Context, cmd *exec.Cmd) error {
	child := newChild(cmd, isTerminal(v.in))
	defer child.startWatchdog()()
	exited := make(chan error, 1)
	started := make(chan error)
	go func() {
		// On Linux, the child is sent its parent-death signal as soon as the thread that started it
		// exits. Lock this goroutine to its thread, so that the thread stays alive.
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		err := cmd.Start()
		started <- err
		if err == nil {
			exited <- cmd.Wait()
		}
	}()
	if err := <-started; err != nil {
		return &failure{code: exitError, text: err.Error(), hint: "the command could not be started; the lock, semaphore permit or queue item acquired for it was released", cause: err}
	}
	interval := min(s.TTL()/checksPerTTL, maxCheckInterval)
	tick := time.NewTicker(interval)
	defer tick.Stop()
	interrupts := ctx.Done()
	late := false
	ended := held.Done()
	var kill <-chan time.Time
	for {
		select {
		case err := <-exited:
			switch {
			case s.Err() != nil:
				return sessionLostError(s, "session expired while the command ran")
			case held.Err() != nil:
				return holdEnded(held, s, "session expired while the command ran")
			case late:
				// ignore the exit code: many programs exit with 0 on SIGTERM without having
				// finished
				return sessionLostError(s, "session about to expire; the command was sent SIGTERM")
			}
			return childExitError(err)
		case <-interrupts:
			interrupts = nil
			child.interrupt(context.Cause(ctx))
		case <-ended:
			ended = nil
			if s.Err() == nil {
				child.signal(syscall.SIGTERM)
				kill = time.After(min(s.TTL()/killTTLDivisor, time.Second))
			}
		case <-kill:
			child.signal(syscall.SIGKILL)
		case <-tick.C:
		case <-s.Done():
		}
		switch left := time.Until(s.Deadline()); {
		case s.Err() != nil, left < s.TTL()/killTTLDivisor+interval:
			child.signal(syscall.SIGKILL)
			if err := <-exited; err == nil {
				return sessionLostError(s, "session expired while the command ran")
			}
			return sessionLostError(s, "session expired; the command was killed")
		case left < s.TTL()/termTTLDivisor && !late:
			late = true
			child.signal(syscall.SIGTERM)
		}
	}
}

// environment returns this process's environment with overrides applied. An empty value removes the
// variable, so that a nested command does not inherit the values of an enclosing lock or queue
// item.
func environment(overrides map[string]string) []string {
	env := slices.DeleteFunc(os.Environ(), func(kv string) bool {
		name, _, _ := strings.Cut(kv, "=")
		_, taken := overrides[name]
		return taken
	})
	for name, value := range overrides {
		if value != "" {
			env = append(env, name+"="+value)
		}
	}
	return env
}

// childExitError converts the error from Wait into a failure with the command's exit code.
func childExitError(err error) error {
	var exit *exec.ExitError
	if !errors.As(err, &exit) {
		return err
	}
	code := exit.ExitCode()
	if status, ok := exit.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		code = 128 + int(status.Signal())
	}
	return &failure{code: code, text: err.Error(), hint: "the command exited with this status; the lock, semaphore permit or queue item acquired for it was released", cause: err}
}
